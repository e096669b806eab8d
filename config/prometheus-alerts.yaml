# Alert rules for Prometheus over the metrics of Flagstone (docs/reference/metrics.md). Each says what
# to do; docs/operating/recover.md says it at length. Times and thresholds are a beginning: fit them.
groups:
  - name: flagstone
    rules:
      - alert: FlagstoneDown
        expr: up{job=~".*flagstone.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: Look at the log of the process; exit code 5 means that its storage failed.

      - alert: FlagstoneNotReady
        expr: flagstone_node_state{state="ready"} == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has not been ready for 5 minutes"
          action: "/readyz?verbose names the check that fails, /startupz how far a start is."

      - alert: FlagstoneRefusesMessages
        expr: flagstone_store_refusing == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} takes no new messages"
          action: "`flagstone status` says why: mostly a full volume or a quota. Free space, drop generations."

      - alert: FlagstoneLogFull
        expr: flagstone_log_full == 1
        labels: { severity: critical }
        annotations:
          summary: "the volume of {{ $labels.instance }} has no room for the log"
          action: Free space at once; writing resumes by itself.

      - alert: FlagstoneSessionsNotWritten
        expr: increase(flagstone_session_writes_failed_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "state of sessions of {{ $labels.instance }} cannot be written"
          action: It is tried again; after a crash clients get more repeats. The log of the node says why.

      - alert: FlagstoneCheckpointsFail
        expr: increase(flagstone_store_checkpoints_failed_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "checkpoints of {{ $labels.instance }} keep failing"
          action: "Nothing is lost, but the log grows, and a start with it. `store.checkpoint_failed` in the log of the node says why."

      - alert: FlagstoneRetentionFails
        expr: increase(flagstone_store_retention_failures_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps failing to end or drop generations"
          action: "What is too old stays, and takes room. `store.retention_failed` in the log of the node says why."

      - alert: FlagstoneMessagesLost
        expr: increase(flagstone_broker_publishes_dropped_total{reason="not_stored"}[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refused messages at QoS 1 or 2"
          action: Publishers were told. See FlagstoneRefusesMessages and the speed of the disk.

      - alert: FlagstoneDamage
        expr: flagstone_log_gaps > 0 or increase(flagstone_store_blocks_lost_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found damage and set it aside"
          action: "`flagstone doctor` and `flagstone verify`; copies are in quarantine/ of the data directory."

      - alert: FlagstoneCertificateEnds
        expr: flagstone_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "the certificate of listener {{ $labels.listener }} on {{ $labels.instance }} ends within 14 days"
          action: "Renew the files; the node takes them within seconds, connections live on."

      - alert: FlagstoneAlarm
        expr: flagstone_alarms{severity="warning"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} alarms that are warnings"
          action: "`flagstone alarms` names them with what to do."

      - alert: FlagstoneCriticalAlarm
        expr: flagstone_alarms{severity="critical"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} critical alarms"
          action: "`flagstone alarms` names them with what to do."

      # The time of a sync has waits for the event loop in it: slow ones raise this alert or the next.
      # The thresholds are bounds of buckets, between which a quantile is only a guess.
      - alert: FlagstoneSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (le, instance)
          (rate(flagstone_log_sync_duration_seconds_bucket[5m]))) > 0.1
          unless histogram_quantile(0.99, sum by (le, instance)
          (rate(flagstone_event_loop_delay_seconds_bucket[5m]))) > 0.02
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "syncs of {{ $labels.instance }} take over 100 ms at the 99th percentile"
          action: Every ack waits for one. Look for other writers on the disk.

      - alert: FlagstoneEventLoopBlocked
        expr: >-
          histogram_quantile(0.99, sum by (le, instance)
          (rate(flagstone_event_loop_delay_seconds_bucket[5m]))) > 0.2
          or histogram_quantile(0.99, sum by (le, instance)
          (rate(flagstone_event_loop_delay_seconds_bucket[5m]))) > 0.02
          and histogram_quantile(0.99, sum by (le, instance)
          (rate(flagstone_log_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the event loop of {{ $labels.instance }} is late by {{ $value | humanizeDuration }}"
          action: >-
            The node has more to do than one core can; spread clients, lower rates.
            `flagstone doctor` tells whether the disk is slow too.

      - alert: FlagstoneQuotaNear
        expr: flagstone_group_physical_bytes > 0.9 * flagstone_group_quota_bytes and flagstone_group_quota_bytes > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "group {{ $labels.group }} of {{ $labels.instance }} has used 90 % of its quota"
          action: "`flagstone sessions --backlog '>0' --offline` finds who keeps data; shorten retention or raise the quota."
