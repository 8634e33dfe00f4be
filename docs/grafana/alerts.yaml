# Prometheus alert rules. See docs/reference/metrics.md for the metrics and docs/repair/failures.md for troubleshooting.
groups:
  - name: sprag
    rules:
      - alert: SpragNotReady
        expr: sprag_health_check{needed="yes"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.check }} is unhealthy on {{ $labels.instance }}"
          description: "GET /readyz shows the cause."
      - alert: SpragDegraded
        expr: sprag_health_check{needed="no"} == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.check }} has been unhealthy on {{ $labels.instance }} for 30 minutes"
          description: "The host is still ready. GET /readyz shows the cause: a pause, an open circuit, poison outbox messages, clock skew or a failing webhook."
      - alert: SpragStalled
        expr: sprag_stall_age_seconds > 0 and sprag_endpoint_running == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Work of the endpoint {{ $labels.endpoint }} is waiting without progress"
          description: "`sprag doctor` and the console name the session and the cause."
      - alert: SpragRoutingStalled
        expr: sprag_health_check{check="routing"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The PostgreSQL engine is not routing messages from sprag_send or activating scheduled ones"
          description: "GET /readyz shows the database's error."
      - alert: SpragSignalsDropped
        expr: increase(sprag_webhook_signals_total{result="dropped"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Signals for the webhook {{ $labels.webhook }} were dropped"
          description: "The receiver is failing or too slow. Check `sprag events` and `sprag sessions --blocked` for missed failures."
      - alert: SpragEngineClosed
        expr: sprag_engine_closed == 1
        labels: { severity: critical }
        annotations:
          summary: "The embedded engine on {{ $labels.instance }} has stopped writing"
          description: "Check the log; the usual cause is a full disk. Sends are rejected until the host restarts."
      - alert: SpragEngineNearlyFull
        expr: sprag_engine_used_bytes / sprag_engine_limit_bytes >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The engine of {{ $labels.instance }} uses at least 80% of max_size"
          description: "Resubmit or skip failures, then run `sprag purge-events --history --yes`; or raise max_size."
      - alert: SpragEngineFullSoon
        expr: sprag_storage_full_in_seconds < 604800
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The engine of {{ $labels.instance }} will be full within a week"
          description: "`sprag doctor` shows the growth and the remedies."
      - alert: SpragEngineFull
        expr: sprag_engine_full == 1 or increase(sprag_engine_refused_sends_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses sends for lack of space"
          description: "`sprag doctor` names the limit and how to free space."
      - alert: SpragUnsupportedEvents
        expr: sum by (endpoint) (increase(sprag_messages_processed_total{outcome="unsupported"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} receives events that have no handler"
          description: "They are stored until they are resubmitted or skipped. `sprag events groups` lists them."
      - alert: SpragMessagesFail
        expr: sum by (endpoint) (rate(sprag_messages_processed_total{outcome="failed"}[5m])) > 0.1 * sum by (endpoint) (rate(sprag_messages_processed_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 10% of messages fail on {{ $labels.endpoint }}"
          description: "`sprag events groups` shows how they fail."
      - alert: SpragDeadLettersRise
        expr: delta(sprag_queue_messages{place="dead-letters"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} has new dead letters"
          description: "`sprag dead-letters` shows their reasons."
      - alert: SpragMessagesParked
        expr: sprag_queue_messages{place="parked"} > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} has had parked messages for half an hour"
          description: "A session is blocked. `sprag sessions --blocked` shows the blocking event."
      - alert: SpragSessionsBlocked
        expr: max by (endpoint) (sprag_sessions_blocked) > 10
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "More than 10 sessions are blocked on {{ $labels.endpoint }}"
          description: "Look for a common cause with `sprag events groups`, fix it, then run `sprag resubmit --group`."
      - alert: SpragWorkflowsFailing
        expr: max by (endpoint) (sprag_workflows_failing) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Steps of workflows have been failing on {{ $labels.endpoint }} for 10 minutes"
          description: "`sprag workflows --status failing` shows the steps and their errors."
      - alert: SpragSessionWaits
        expr: sprag_parked_oldest_age_seconds > 14400
        labels: { severity: critical }
        annotations:
          summary: "A message of {{ $labels.endpoint }} has been parked for more than four hours"
          description: "Resubmit or skip the blocking event, which `sprag sessions --blocked` shows."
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
          summary: "{{ $labels.endpoint }} receives messages without a usable id"
          description: "They cannot be deduplicated. The producer must set a message id."
      - alert: SpragDuplicatesRise
        expr: sum by (endpoint) (rate(sprag_duplicates_total[15m])) > 0.05 * sum by (endpoint) (rate(messaging_client_consumed_messages_total[15m]))
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "More than 5% of deliveries to {{ $labels.endpoint }} are duplicates"
          description: "Check for lost locks (sprag_locks_lost_total) and for a producer that resends messages or reuses ids. `sprag tail --signals` shows the events."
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
          description: "The inbox grows until the store error in the log is fixed."
      - alert: SpragInboxGrows
        expr: max by (endpoint) (sprag_inbox_rows) > 1000000 and max by (endpoint) (sprag_inbox_rows) > 2 * max by (endpoint) (sprag_inbox_rows offset 7d)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The inbox of {{ $labels.endpoint }} has twice as many rows as a week ago"
          description: "Traffic has grown, an old message is still waiting (see /readyz), or purging is behind (sprag_inbox_purge_lag_seconds). A shorter retention reduces the size."
      - alert: SpragLocksLost
        expr: increase(sprag_locks_lost_total[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} is losing locks"
          description: "Runs outlast the lock, or the broker is unreachable. Messages are redelivered, not lost."
      - alert: SpragStoreErrors
        expr: rate(sprag_store_errors_total[5m]) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The store of {{ $labels.endpoint }} is failing"
      - alert: SpragOutboxFails
        expr: rate(sprag_outbox_failures_total[10m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.endpoint }} cannot send its outbox messages"
          description: "`sprag outbox` lists the pending messages."
      - alert: SpragOutboxPoison
        expr: max by (endpoint) (sprag_outbox_messages{kind="poison"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.endpoint }} has poison outbox messages"
          description: "Each blocks later outbox messages of its session. Inspect them with `sprag outbox --poison`, then run `sprag outbox retry` or `sprag outbox drop`."
      - alert: SpragHandlerRefused
        expr: increase(sprag_handler_changes_total{change="refused"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A handler's new version was refused on {{ $labels.instance }}"
          description: "The previous version keeps running. `sprag handlers` shows the reason."
      - alert: SpragTracesLost
        expr: rate(sprag_telemetry_spans_dropped_total[10m]) > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "Traces of {{ $labels.instance }} do not reach their collector"
          description: "Message processing is unaffected. The cause is logged once a minute."
