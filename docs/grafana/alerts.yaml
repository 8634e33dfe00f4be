# Alert rules for Prometheus. docs/telemetry.md says what each metric means, docs/operate.md what to do.
groups:
  - name: sprag
    rules:
      - alert: SpragNotReady
        expr: sprag_health_check{needed="yes"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.check }} is not well on {{ $labels.instance }}"
          description: "GET /readyz says why."
      - alert: SpragDegraded
        expr: sprag_health_check{needed="no"} == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.check }} has not been well on {{ $labels.instance }} for half an hour"
          description: "The host is ready without it: a pause, an open circuit, messages that wait for an operator in the outbox, or a webhook that cannot be told. GET /readyz says why."
      - alert: SpragSignalsDropped
        expr: increase(sprag_webhook_signals_total{result="dropped"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Signals for the webhook {{ $labels.webhook }} were dropped"
          description: "Its receiver fails or is too slow. What happened is in sprag events and sprag sessions --blocked."
      - alert: SpragEngineClosed
        expr: sprag_engine_closed == 1
        labels: { severity: critical }
        annotations:
          summary: "The engine of {{ $labels.instance }} writes nothing any more"
          description: "The log says why: most often the disk is full. Nothing is accepted until the host is started again."
      - alert: SpragEngineNearlyFull
        expr: sprag_engine_used_bytes / sprag_engine_limit_bytes >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The engine of {{ $labels.instance }} uses at least 80% of max_size"
          description: "Resubmit or skip failures, then run sprag purge-events; or raise max_size."
      - alert: SpragEngineFull
        expr: sprag_engine_full == 1 or increase(sprag_engine_refused_sends_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses sends for lack of space"
          description: "sprag doctor names the limit and how to free space."
      - alert: SpragUnsupportedEvents
        expr: sum by (endpoint) (increase(sprag_messages_processed_total{outcome="unsupported"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} receives events that have no handler"
          description: "They are stored until they are resubmitted or skipped. sprag events groups lists them."
      - alert: SpragMessagesFail
        expr: sum by (endpoint) (rate(sprag_messages_processed_total{outcome="failed"}[5m])) > 0.1 * sum by (endpoint) (rate(sprag_messages_processed_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than a tenth of the messages of {{ $labels.endpoint }} fail"
          description: "sprag events groups shows how they fail."
      - alert: SpragDeadLettersRise
        expr: delta(sprag_queue_messages{place="dead-letters"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} has new dead letters"
          description: "sprag dead-letters shows their reasons."
      - alert: SpragMessagesParked
        expr: sprag_queue_messages{place="parked"} > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} has had parked messages for half an hour"
          description: "A session is blocked: sprag sessions --blocked shows by which event."
      - alert: SpragSessionsBlocked
        expr: max by (endpoint) (sprag_sessions_blocked) > 10
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "More than ten sessions of {{ $labels.endpoint }} wait for a failed event each"
          description: "So many at once have one cause: sprag events groups shows it, sprag resubmit --group runs them again together."
      - alert: SpragSessionWaits
        expr: sprag_parked_oldest_age_seconds > 14400
        labels: { severity: critical }
        annotations:
          summary: "A message of {{ $labels.endpoint }} has been parked for more than four hours"
          description: "Nobody has resolved what its session waits for: sprag sessions --blocked shows it."
      - alert: SpragMessagesAreLate
        expr: histogram_quantile(0.95, sum by (le, endpoint) (rate(sprag_critical_time_seconds_bucket[10m]))) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Messages of {{ $labels.endpoint }} take more than five minutes"
      - alert: SpragInboxCannotRecognise
        expr: rate(sprag_inbox_bypasses_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Messages without a usable id come to {{ $labels.endpoint }}"
          description: "A copy of them would run again. Their sender has to set a message id."
      - alert: SpragDuplicatesRise
        expr: sum by (endpoint) (rate(sprag_duplicates_total[15m])) > 0.05 * sum by (endpoint) (rate(messaging_client_consumed_messages_total[15m]))
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "More than one delivery of twenty to {{ $labels.endpoint }} is a duplicate"
          description: "Locks are lost (sprag_locks_lost_total), a sender repeats itself, or it gives all its messages one id. sprag tail --signals names the events."
      - alert: SpragInboxNotPurged
        expr: sprag_inbox_purge_lag_seconds > 86400
        labels: { severity: warning }
        annotations:
          summary: "The inbox of {{ $labels.endpoint }} has kept expired rows for a day"
      - alert: SpragInboxPurgeFails
        expr: increase(sprag_inbox_purge_errors_total[3h]) > 1
        labels: { severity: warning }
        annotations:
          summary: "The inbox of {{ $labels.endpoint }} cannot be purged"
          description: "The log has the store's error. Until it is mended the inbox grows."
      - alert: SpragInboxGrows
        expr: max by (endpoint) (sprag_inbox_rows) > 1000000 and max by (endpoint) (sprag_inbox_rows) > 2 * max by (endpoint) (sprag_inbox_rows offset 7d)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The inbox of {{ $labels.endpoint }} has twice as many rows as a week ago"
          description: "More messages come, or old rows stay: compare sprag_inbox_purge_lag_seconds. A shorter retention keeps it smaller."
      - alert: SpragLocksLost
        expr: increase(sprag_locks_lost_total[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} loses its locks"
          description: "Runs take longer than the lock, or the transport cannot be reached. Nothing is lost; work is done twice."
      - alert: SpragStoreErrors
        expr: rate(sprag_store_errors_total[5m]) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The store of {{ $labels.endpoint }} fails"
      - alert: SpragOutboxFails
        expr: rate(sprag_outbox_failures_total[10m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Messages of handlers of {{ $labels.endpoint }} cannot be sent"
          description: "sprag outbox shows what waits."
      - alert: SpragOutboxPoison
        expr: max by (endpoint) (sprag_outbox_messages{kind="poison"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Messages of handlers of {{ $labels.endpoint }} are not tried any more"
          description: "Each holds back the later ones of its session until an operator acts: sprag outbox --poison says why, then sprag outbox retry or drop."
      - alert: SpragHandlerRefused
        expr: increase(sprag_handler_changes_total{change="refused"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A handler's new version was refused on {{ $labels.instance }}"
          description: "The version before goes on serving. sprag handlers says why."
      - alert: SpragTracesLost
        expr: rate(sprag_telemetry_spans_dropped_total[10m]) > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "Traces of {{ $labels.instance }} do not reach their collector"
          description: "Messages are not affected. The log says why, once a minute."
