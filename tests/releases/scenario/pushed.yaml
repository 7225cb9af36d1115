# The pipeline of the connected repository. It fails, so each commit queues a notification besides its status.
version: 2
name: pushed
defaults: { resources: { cpu: 0.1, memory: 64MB } }
triggers:
  push: { branches: [main] }
notify: { url: HOOK_URL, format: json, signing-key: HOOK_KEY, events: [run-failed] }
stages:
  check: { run: exit 3 }
