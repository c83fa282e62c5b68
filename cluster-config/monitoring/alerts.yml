# Prometheus alerting rules for Keyrum. The `job` label distinguishes clusters.
# Every endpoint reports the metrics of every node, so the rules first deduplicate each node's series.
groups:
  - name: keyrum
    rules:
      # A running endpoint keeps reporting a Region whose nodes are all down. If the scrape targets went down with the
      # Region, this rule remembers the Region for a day, and after that for as long as any target of its job is down.
      - alert: KeyrumRegionDown
        expr: |
          group by (job, region) (
            keyrum_region_info
              or last_over_time(keyrum_voters[1d])
              or (last_over_time(ALERTS{alertname="KeyrumRegionDown", alertstate="firing"}[1d]) and on (job) up == 0)
          ) unless on (job, region) keyrum_node_up == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.region }} is running or reachable"
          description: "Check the Region's hosts and the scrape targets. Run `keyrum cluster status` to see the state of each node."

      - alert: KeyrumRegionNotReady
        expr: max by (job, region) (keyrum_node_ready) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.region }} can serve requests"
          description: "Run `keyrum cluster status` to see why each node is not ready."

      - alert: KeyrumNodeNotReady
        expr: max by (job, region, node) (keyrum_node_ready) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }}/{{ $labels.node }} cannot serve requests"
          description: "Run `keyrum cluster status` or check the metric keyrum_node_not_ready to see why the node is not ready."

      - alert: KeyrumNodeDown
        expr: |
          (
            max by (job, region) (keyrum_voters) - sum by (job, region) (max by (job, region, node) (keyrum_node_up))
              or max by (job, region) (last_over_time(keyrum_voters[1h]))
          ) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }} has {{ $value }} node(s) down"
          description: "Run `keyrum cluster status` to see which nodes are down and why. The Region stays available while it has a quorum."

      - alert: KeyrumNoLeader
        expr: max by (job, region) (keyrum_leader) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.region }} has no leader and is rejecting writes"
          description: "The Region has no quorum. No acknowledged write is lost. Restart or reconnect the missing nodes."

      - alert: KeyrumLeadersChange
        expr: max by (job, region) (increase(keyrum_leader_changes_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }} has had more than three leader changes in 15 minutes"
          description: "Each failover delays requests by about a second. Check the network between the nodes and the load on their hosts."

      - alert: KeyrumCallsFail
        expr: |
          sum by (job, region) (rate(keyrum_calls_total{result=~"DependencyTimeoutException|KMSInternalException"}[5m]))
            / sum by (job, region) (rate(keyrum_calls_total[5m]))
            > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.region }} are failing with server errors"

      - alert: KeyrumDiskSpaceLow
        expr: min by (job, region, node) (keyrum_disk_free_bytes / keyrum_disk_size_bytes) < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.region }}/{{ $labels.node }} has {{ $value | humanizePercentage }} free"

      # A node needs space for two snapshots, because it writes the next one before it removes the previous one.
      - alert: KeyrumDiskAlmostFull
        expr: |
          min by (job, region, node) (keyrum_disk_free_bytes)
            < 64 * 1024 * 1024 + max by (job, region, node) (keyrum_snapshots_size_bytes or 0 * keyrum_disk_free_bytes)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.region }}/{{ $labels.node }} has only {{ $value | humanize1024 }}B free"
          description: "The node stops serving requests when a disk write fails, and resumes automatically once there is free space."

      # The rule also compares with Prometheus' own clock, for Regions with too few nodes to outvote a wrong clock.
      - alert: KeyrumClockSkew
        expr: |
          max by (job, region, node) (
            abs(keyrum_clock_skew_seconds) > 30
              or abs(keyrum_clock_timestamp_seconds - timestamp(keyrum_clock_timestamp_seconds)) > 30
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.region }}/{{ $labels.node }} is off by {{ $value | humanizeDuration }}"
          description: "Synchronize the host's clock with NTP. Once the skew reaches five minutes, the node rejects valid request signatures."

      - alert: KeyrumDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (job, region, node, le) (rate(keyrum_log_sync_duration_seconds_bucket[5m])))
            > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 log sync latency of {{ $labels.region }}/{{ $labels.node }} is {{ $value | humanizeDuration }}"

      - alert: KeyrumNodeBehind
        expr: |
          max by (job, region) (keyrum_log_committed_index)
            - on (job, region) group_right max by (job, region, node) (keyrum_log_applied_index)
            > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }}/{{ $labels.node }} is {{ $value }} log entries behind its Region's commit index"

      - alert: KeyrumMessagesWait
        expr: keyrum_messages_oldest_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Messages from {{ $labels.region }} to {{ $labels.to }} have been undelivered for {{ $value | humanizeDuration }}"
          description: "Multi-Region keys are out of sync until the messages are delivered. Run `keyrum cluster status` to see the last delivery error."

      - alert: KeyrumCertificateEnds
        expr: keyrum_certificate_expiry_timestamp_seconds{shown_to=""} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The node certificate of {{ $labels.region }}/{{ $labels.node }} expires in {{ $value | humanizeDuration }}"
          description: "Run `keyrum cluster certs rotate` to replace the certificate without downtime."

      - alert: KeyrumApiCertificateEnds
        expr: keyrum_certificate_expiry_timestamp_seconds{shown_to="callers"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The HTTPS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the files that `tls_cert` and `tls_key` point to. Keyrum reloads them without a restart."

      - alert: KeyrumChangesStopped
        expr: keyrum_mutations_stopped == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.region }} is rejecting writes because its nodes have diverged and no majority agrees on the state"

      - alert: KeyrumAuditFails
        expr: keyrum_audit_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.region }}/{{ $labels.node }} cannot write audit records"

      - alert: KeyrumDomainKeyInTrouble
        expr: keyrum_domain_key_trouble == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.region }} has a problem with its domain key file"
          description: "Do not stop the Region's nodes: their memory may hold the only copy of the domain key, which encrypts all key material. Run `keyrum cluster status` to see the cause."
