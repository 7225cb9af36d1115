# Alerting rules for Runyard. Only the leader exports cluster-wide metrics. Every coordinator exports the same counts of runs,
# attempts and rollbacks (`_total`), so the rules use `max`. Request and byte counters are per coordinator.
groups:
  - name: runyard-group
    rules:
      - alert: RunyardCoordinatorDown
        expr: up{job="runyard"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Coordinator {{ $labels.instance }} is not responding."
          remedy: "Check the other coordinators with `runyard cluster status`, and see docs/guide/recover.md."
      - alert: RunyardNoLeader
        expr: max(runyard_raft_leader) == 0 or absent(runyard_raft_leader)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader. Running work continues, but no new work is accepted."
          remedy: "Bring a majority of the coordinators back online. If the majority is lost for good, see docs/guide/recover.md."
      - alert: RunyardCoordinatorHalted
        expr: max(runyard_peers_halted) > 0
        labels: { severity: critical }
        annotations:
          summary: "A coordinator has halted because its state diverged from the other coordinators."
          remedy: "Replace the coordinator; see docs/guide/recover.md."
      - alert: RunyardClockWrong
        expr: max by (peer) (abs(runyard_clock_offset_seconds)) > 5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The clock of coordinator {{ $labels.peer }} is {{ $value }} s off, so it cannot be the leader."
          remedy: "Synchronize the clock, for example with NTP."
      - alert: RunyardDiskNearlyFull
        expr: runyard_disk_free_bytes < 2e9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.disk }} disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free."
          remedy: "Free up disk space. New work is rejected while the disk is full."
      - alert: RunyardBucketFailing
        expr: runyard_object_store_failing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Coordinator {{ $labels.instance }} finds the bucket of the blobs full or cannot use it."
          remedy: "`runyard doctor` and the coordinator's log name the cause."
      - alert: RunyardListsWereBroken
        expr: time() - runyard_read_model_rebuilt_timestamp_seconds < 86400
        labels: { severity: warning }
        annotations:
          summary: "Coordinator {{ $labels.instance }} found its read model corrupt and rebuilt it."
          remedy: "No data was lost. Check the coordinator's disk if this recurs."
      - alert: RunyardLogSlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(runyard_raft_fsync_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Raft log writes on {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99), which delays all changes."
          remedy: "Check what else writes to the disk, or move the coordinator's directory to a dedicated disk."
      - alert: RunyardCertificateEnds
        expr: min by (kind, name) (runyard_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.kind }} {{ $labels.name }} expires in {{ $value | humanizeDuration }}."
          remedy: "List the certificates with `runyard cert ls`; `runyard doctor` gives the remedy for each. Renew a gateway's `--gateway-cert` yourself, and replace its files on the node. For the CA certificate, see docs/guide/recover.md."
      - alert: RunyardBackupFailing
        expr: max(max_over_time(runyard_backup_failing[2m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Scheduled backups of the cluster state are failing."
          remedy: "Run `runyard cluster status` to see the error."

  - name: runyard-nodes
    rules:
      - alert: RunyardNodeLost
        expr: max(sum by (instance) (max_over_time(runyard_nodes{liveness="lost"}[2m]))) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes are lost."
          remedy: "Run `runyard nodes ls` to see which nodes."
      - alert: RunyardGpuUnhealthy
        expr: max by (model) (runyard_gpus{state="unhealthy"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} GPUs ({{ $labels.model }}) are not offered because of a fault."
          remedy: "Run `runyard nodes ls` to see the GPUs, their faults and the remedies."
      # The counter resets when an agent restarts. A value above that of ten minutes ago means a new error.
      - alert: RunyardGpuError
        expr: >-
          max by (node, gpu, xid) (runyard_gpu_xid_errors_total)
          > (max by (node, gpu, xid) (max_over_time(runyard_gpu_xid_errors_total[10m] offset 10m))
          or max by (node, gpu, xid) (runyard_gpu_xid_errors_total) * 0)
        labels: { severity: info }
        annotations:
          summary: "GPU {{ $labels.gpu }} of {{ $labels.node }} reported XID {{ $labels.xid }}."
          remedy: "Look up the XID in docs/reference/health.md. An unusable GPU is withheld and raises a separate alert."
      - alert: RunyardGpuIdleThoughHeld
        expr: >-
          max by (uuid, node, gpu) (runyard_gpu_utilization_ratio) < 0.05
          and on (uuid) max by (uuid) (runyard_gpu_allocation_info)
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "GPU {{ $labels.gpu }} of {{ $labels.node }} is allocated but has been idle for an hour."
          remedy: "Run `runyard nodes get {{ $labels.node }}` to see which task holds it."

  - name: runyard-work
    rules:
      - alert: RunyardAttemptsFailByTheMachines
        expr: max(increase(runyard_attempts_finished_total{outcome="error"}[30m])) > 10
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} attempts ended with infrastructure errors in the last 30 minutes."
          remedy: "Run `runyard events` to see the reasons."
      - alert: RunyardWaitsThoughGpusAreFree
        expr: max(runyard_queue_depth{reason="place"}) > 0 and on () max(sum by (instance) (runyard_gpus{state="free"})) > 0
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "Tasks have waited for an hour although GPUs are free."
          remedy: "Run `runyard why RUN` to see why they cannot use the free GPUs."
      - alert: RunyardWaitsForADay
        expr: time() - min by (queue) (runyard_queue_oldest_timestamp_seconds) > 86400
        labels: { severity: info }
        annotations:
          summary: "A task of project {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}."
          remedy: "Run `runyard why RUN` to see what it is waiting for."
      - alert: RunyardRolledBack
        expr: max(increase(runyard_rollbacks_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A deployed model was rolled back."
          remedy: "Run `runyard deploy ls` and `runyard events` to see which model, and why."

  # A coordinator counts a deployment's requests only while it leads, so the rules on requests add up the coordinators' rates.
  - name: runyard-deployments
    rules:
      - alert: RunyardDeploymentDown
        expr: max by (project, deployment) (runyard_deployment_health{health="down"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Deployment {{ $labels.deployment }} of project {{ $labels.project }} is down."
          remedy: "Run `runyard why {{ $labels.deployment }}` to see the cause."
      # A crash loop alternates between down and degraded.
      - alert: RunyardDeploymentUnhealthy
        expr: max by (project, deployment) (runyard_deployment_health{health=~"healthy|asleep|waiting"}) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Deployment {{ $labels.deployment }} of project {{ $labels.project }} has not been healthy for 15 minutes."
          remedy: "Run `runyard why {{ $labels.deployment }}` to see the cause."
      # Both rules below ignore up to five failures in five minutes.
      - alert: RunyardDeploymentServerErrors
        expr: >-
          sum by (project, deployment) (rate(runyard_deployment_outcomes_total{outcome="server_error"}[5m]))
          / sum by (project, deployment) (rate(runyard_deployment_outcomes_total[5m])) > 0.05
          and sum by (project, deployment) (increase(runyard_deployment_outcomes_total{outcome="server_error"}[5m])) > 5
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.deployment }} of project {{ $labels.project }} end in server errors."
          remedy: "Run `runyard deploy get {{ $labels.deployment }}` and read its replicas' logs. `runyard rollback` returns to the previous revision."
      # Some servers, such as MLflow's, answer 400 when the model fails.
      - alert: RunyardDeploymentMostRequestsFail
        expr: >-
          sum by (project, deployment) (rate(runyard_deployment_outcomes_total{outcome!="success"}[5m]))
          / sum by (project, deployment) (rate(runyard_deployment_outcomes_total[5m])) > 0.5
          and sum by (project, deployment) (increase(runyard_deployment_outcomes_total{outcome!="success"}[5m])) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.deployment }} of project {{ $labels.project }} do not end well."
          remedy: "Run `runyard deploy get {{ $labels.deployment }}` to see how they end. A failing model can also cause 4xx answers."
