# Alerts for Prometheus. Each says what is wrong and where to look. `job` tells clusters apart.
# Every endpoint reports every node, so rules first reduce a node's series to one.
groups:
  - name: keyrum
    rules:
      # An endpoint keeps reporting a Region that has no nodes left. If the scrape targets died with the Region, it is
      # remembered for a day, and after that for as long as a target of its job is down.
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
          description: "Check its hosts and the scraped endpoints. `keyrum cluster status` shows each node."

      # Older nodes do not report readiness, and count as ready while they are up.
      - alert: KeyrumRegionNotReady
        expr: max by (job, region) (keyrum_node_ready or keyrum_node_up) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.region }} can serve requests"
          description: "`keyrum cluster status` names the cause for each node."

      - alert: KeyrumNodeNotReady
        expr: max by (job, region, node) (keyrum_node_ready) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }}/{{ $labels.node }} cannot serve requests"
          description: "`keyrum cluster status` and the metric keyrum_node_not_ready name the cause."

      - alert: KeyrumNodeDown
        expr: |
          (
            max by (job, region) (keyrum_voters) - sum by (job, region) (max by (job, region, node) (keyrum_node_up))
              or max by (job, region) (last_over_time(keyrum_voters[1h]))
          ) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.region }} do not take part"
          description: "`keyrum cluster status` names them and says why. The Region goes on while a majority does."

      - alert: KeyrumNoLeader
        expr: max by (job, region) (keyrum_leader) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.region }} has no leader, and refuses changes"
          description: "No majority of its nodes is up and connected. Nothing acknowledged is lost; start the others."

      - alert: KeyrumLeadersChange
        expr: max by (job, region) (increase(keyrum_leader_changes_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }} changes its leader again and again"
          description: "Each change holds calls up for about a second. Look at the network between nodes and at their load."

      - alert: KeyrumCallsFail
        expr: |
          sum by (job, region) (rate(keyrum_calls_total{result=~"DependencyTimeoutException|KMSInternalException"}[5m]))
            / sum by (job, region) (rate(keyrum_calls_total[5m]))
            > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.region }} fail, by no fault of their callers"

      - alert: KeyrumDiskSpaceLow
        expr: min by (job, region, node) (keyrum_disk_free_bytes / keyrum_disk_size_bytes) < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.region }}/{{ $labels.node }} has {{ $value | humanizePercentage }} free"

      # The next snapshot is written before the previous one is removed.
      - alert: KeyrumDiskAlmostFull
        expr: |
          min by (job, region, node) (keyrum_disk_free_bytes)
            < 64 * 1024 * 1024 + max by (job, region, node) (keyrum_snapshots_size_bytes or 0 * keyrum_disk_free_bytes)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.region }}/{{ $labels.node }} has only {{ $value | humanize1024 }}B free"
          description: "The node stops when a write fails, and resumes automatically once there is free space."

      # The comparison with Prometheus' own clock covers Regions that are too small to outvote a wrong one.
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
          description: "Synchronize it with NTP. At five minutes the node rejects valid signatures."

      - alert: KeyrumDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (job, region, node, le) (rate(keyrum_log_sync_duration_seconds_bucket[5m])))
            > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.region }}/{{ $labels.node }} takes {{ $value | humanizeDuration }} to make changes durable"

      - alert: KeyrumNodeBehind
        expr: |
          max by (job, region) (keyrum_log_committed_index)
            - on (job, region) group_right max by (job, region, node) (keyrum_log_applied_index)
            > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }}/{{ $labels.node }} is {{ $value }} changes behind its Region"

      - alert: KeyrumMessagesWait
        expr: keyrum_messages_oldest_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.region }} has news for {{ $labels.to }} that wait since {{ $value | humanizeDuration }}"
          description: "Multi-Region keys differ until they are delivered. `keyrum cluster status` has the last error."

      - alert: KeyrumCertificateEnds
        expr: keyrum_certificate_expiry_timestamp_seconds{shown_to=""} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.region }}/{{ $labels.node }} ends in {{ $value | humanizeDuration }}"
          description: "`keyrum cluster certs rotate` replaces it while calls go on."

      - alert: KeyrumApiCertificateEnds
        expr: keyrum_certificate_expiry_timestamp_seconds{shown_to="callers"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate that callers of {{ $labels.instance }} are shown ends in {{ $value | humanizeDuration }}"
          description: "Put a new one and its key in place of the files of `tls_cert` and `tls_key`; no restart is needed."

      - alert: KeyrumChangesStopped
        expr: keyrum_mutations_stopped == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.region }} refuses changes: its replicas differ and no majority can judge"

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
          summary: "Something is wrong with the domain key's files of {{ $labels.region }}"
          description: "Do not stop its nodes before `keyrum cluster status` has told you what: the key may be in their memory alone."
