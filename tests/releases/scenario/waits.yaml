# Runs until it is cancelled, or until the recorder creates the file `go` in its working directory.
version: 1
name: waits
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  work:
    cache: false
    run: |
      echo "waiting"
      touch waiting
      until [ -e go ]; do sleep 0.1; done
      echo "finished while the agent was down"
      mkdir out && echo "late result" > out/result
    outputs: { result: out }
