//! Clients of GitHub, GitLab and Gitea, and incoming and outgoing webhooks.
