# Time series for the alerts, each sick in one way: `promtool test rules alerts_test.yaml`. The first one is well, just below
# every threshold, and no alert fires.
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: "a system that is well, just below every threshold"
    interval: 1m
    input_series:
      - { series: 'up{job="api-gateway", instance="a"}', values: '1x60' }
      - { series: 'up{job="event-processor", instance="b"}', values: '1x60' }
      - { series: 'up{job="action-workers", instance="c"}', values: '1x60' }
      - { series: 'up{job="action-workers", instance="d"}', values: '0x60' }
      - { series: 'up{job="ponder-indexers", instance="e"}', values: '1x60' }
      - { series: 'bowline_circuit_breaker_state{instance="a", name="store"}', values: '1x60' }
      - { series: 'bowline_read_only{instance="a"}', values: '0x60' }
      - { series: 'api_gateway_http_requests_total{status="200"}', values: '0+9600x60' }
      - { series: 'api_gateway_http_requests_total{status="404"}', values: '0+1000x60' }
      - { series: 'api_gateway_http_requests_total{status="503"}', values: '0+400x60' }
      - { series: 'api_gateway_http_request_duration_seconds_bucket{le="0.25"}', values: '0+9000x60' }
      - { series: 'api_gateway_http_request_duration_seconds_bucket{le="0.5"}', values: '0+9600x60' }
      - { series: 'api_gateway_http_request_duration_seconds_bucket{le="+Inf"}', values: '0+10000x60' }
      - { series: 'event_processor_events_processed_total{instance="b"}', values: '0+11x60' }
      - { series: 'bowline_triggers_lag_events{instance="b"}', values: '3x60' }
      - { series: 'bowline_triggers_held{instance="b"}', values: '0x60' }
      - { series: 'bowline_triggers_listening{instance="b"}', values: '1x60' }
      - { series: 'bowline_triggers_set_aside_total{instance="b"}', values: '2x60' }
      - { series: 'bowline_indexer_lag_blocks{chain="84532"}', values: '100x60' }
      - { series: 'bowline_indexer_undecoded_total{chain="84532", instance="e"}', values: '3x60' }
      - { series: 'event_processor_queue_depth{instance="b"}', values: '10000x60' }
      - { series: 'action_worker_jobs_processed_total{action_type="rest", status="success"}', values: '0+900x60' }
      - { series: 'action_worker_jobs_processed_total{action_type="rest", status="failed"}', values: '0+90x60' }
      - { series: 'bowline_circuit_breakers_open{kind="trigger", instance="c"}', values: '0x60' }
      - { series: 'bowline_circuit_breakers_open{kind="destination", instance="c"}', values: '0x60' }
      - { series: 'action_worker_dlq_size{instance="c"}', values: '7x60' }
      - { series: 'db_pool_connections{instance="a"}', values: '10x60' }
      - { series: 'db_pool_idle_connections{instance="a"}', values: '2x60' }
      - { series: 'db_pool_max_connections{instance="a"}', values: '10x60' }
      - { series: 'bowline_store_append_seconds_bucket{instance="a", le="0.05"}', values: '0+90x60' }
      - { series: 'bowline_store_append_seconds_bucket{instance="a", le="0.1"}', values: '0+96x60' }
      - { series: 'bowline_store_append_seconds_bucket{instance="a", le="+Inf"}', values: '0+100x60' }
      - { series: 'bowline_store_oldest_statement_seconds{instance="a"}', values: '0 0 4 0 0 0 3 0x50' }
      - { series: 'pg_stat_activity_count{datname="erc8004_backend", state="active"}', values: '80x60' }
      - { series: 'pg_settings_max_connections', values: '100x60' }
      - { series: 'pg_replication_lag_seconds{instance="r"}', values: '60x60' }
      - { series: 'pg_database_size_bytes{datname="erc8004_backend"}', values: '1e9+1e6x60' }
      - { series: 'redis_memory_used_bytes{instance="q"}', values: '499e6x60' }
      - { series: 'redis_up{instance="q"}', values: '1x60' }
      - { series: 'accumen_blocks_produced_total{instance="s"}', values: '0+2x60' }
      - { series: 'accumen_transaction_failures_total{instance="s"}', values: '0+5x60' }
      - { series: 'accumen_mempool_size{instance="s"}', values: '40000x60' }
      - { series: 'accumen_block_production_duration_seconds{instance="s"}', values: '30x60' }
      - { series: 'bowline_agents_stopped{instance="x"}', values: '0x60' }
      - { series: 'bowline_agents_store_stuck{instance="x"}', values: '0x60' }
      - { series: 'bowline_agents_admitted_percent{instance="x"}', values: '100x60' }
      - { series: 'bowline_agents_mailboxes_bytes{instance="x"}', values: '80x60' }
      - { series: 'bowline_agents_mailboxes_max_bytes{instance="x"}', values: '100x60' }
      - { series: 'caxton_message_queue_depth{instance="x"}', values: '10000x60' }
      - { series: 'caxton_message_errors_total{instance="x"}', values: '0+4x60' }
      - { series: 'caxton_messages_received_total{instance="x"}', values: '0+100x60' }
      - { series: 'caxton_agent_crashes_total{instance="x"}', values: '0+1x60' }
      - { series: 'bowline_agents{instance="x", state="failed"}', values: '0x60' }
      - { series: 'bowline_agents{instance="x", state="running"}', values: '5x60' }
      - { series: 'bowline_agents_letters_total{instance="x", reason="handler_failed"}', values: '3x60' }
      - { series: 'caxton_message_processing_duration_seconds_bucket{instance="x", le="1"}', values: '0+995x60' }
      - { series: 'caxton_message_processing_duration_seconds_bucket{instance="x", le="+Inf"}', values: '0+1000x60' }
      - { series: 'caxton_memory_usage_bytes{instance="x"}', values: '80x60' }
      - { series: 'caxton_memory_limit_bytes{instance="x"}', values: '100x60' }
      - { series: 'node_cpu_seconds_total{instance="m", cpu="0", mode="idle"}', values: '0+13x60' }
      - { series: 'node_cpu_seconds_total{instance="m", cpu="0", mode="iowait"}', values: '0+11x60' }
      - { series: 'node_memory_MemAvailable_bytes{instance="m"}', values: '16x60' }
      - { series: 'node_memory_MemTotal_bytes{instance="m"}', values: '100x60' }
      - { series: 'node_filesystem_avail_bytes{instance="m", mountpoint="/", fstype="ext4"}', values: '21x60' }
      - { series: 'node_filesystem_size_bytes{instance="m", mountpoint="/", fstype="ext4"}', values: '100x60' }
      - { series: 'node_filesystem_avail_bytes{instance="m", mountpoint="/run", fstype="tmpfs"}', values: '1x60' }
      - { series: 'node_filesystem_size_bytes{instance="m", mountpoint="/run", fstype="tmpfs"}', values: '100x60' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 55m
        exp_samples: []
  - name: "a process that does not answer, or is gone"
    interval: 1m
    input_series:
      - { series: 'up{job="api-gateway", instance="a"}', values: '1x3 0x20' }
      - { series: 'up{job="event-processor", instance="b"}', values: '1x3 _x20' }
      - { series: 'up{job="action-workers", instance="c"}', values: '1 0x20' }
      - { series: 'up{job="ponder-indexers", instance="e"}', values: '0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ActionWorkersDown", severity="P0"}', value: 1 }
          - { labels: '{alertname="IndexerDown", severity="P1"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ActionWorkersDown", severity="P0"}', value: 1 }
          - { labels: '{alertname="ApiGatewayDown", severity="P0"}', value: 1 }
          - { labels: '{alertname="EventProcessorDown", severity="P0"}', value: 1 }
          - { labels: '{alertname="IndexerDown", severity="P1"}', value: 1 }
  - name: "the database is away"
    interval: 1m
    input_series:
      - { series: 'bowline_circuit_breaker_state{instance="a", name="store"}', values: '0 2x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="DatabaseAway", severity="P0"}', value: 1 }
  - name: "the store takes no events"
    interval: 1m
    input_series:
      - { series: 'bowline_read_only{instance="a"}', values: '0 1x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ReadOnly", severity="P1"}', value: 1 }
  - name: "one request of ten fails"
    interval: 1m
    input_series:
      - { series: 'api_gateway_http_requests_total{status="200"}', values: '0+90x20' }
      - { series: 'api_gateway_http_requests_total{status="500"}', values: '0+10x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ApiErrorRateHigh", severity="P2"}', value: 1 }
  - name: "most requests fail"
    interval: 1m
    input_series:
      - { series: 'api_gateway_http_requests_total{status="200"}', values: '0+40x20' }
      - { series: 'api_gateway_http_requests_total{status="503"}', values: '0+60x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ApiErrorRateCritical", severity="P1"}', value: 1 }
          - { labels: '{alertname="ApiErrorRateHigh", severity="P2"}', value: 1 }
  - name: "few clients ask, and monitoring does not hide that each of them is refused"
    interval: 1m
    input_series:
      - { series: 'api_gateway_http_requests_total{path="/metrics", status="200"}', values: '0+40x20' }
      - { series: 'api_gateway_http_requests_total{path="/api/v1/health", status="200"}', values: '0+20x20' }
      - { series: 'api_gateway_http_requests_total{path="/api/v1/triggers", status="503"}', values: '0+2x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ApiErrorRateCritical", severity="P1"}', value: 1 }
          - { labels: '{alertname="ApiErrorRateHigh", severity="P2"}', value: 1 }
  - name: "monitoring is refused, and requests wait for events"
    interval: 1m
    input_series:
      - { series: 'api_gateway_http_requests_total{path="/ready", status="503"}', values: '0+60x20' }
      - { series: 'api_gateway_http_requests_total{path="/api/v1/consumers/{name}/next", status="200"}', values: '0+2x20' }
      - { series: 'api_gateway_http_request_duration_seconds_bucket{path="/api/v1/consumers/{name}/next", le="30"}', values: '0+2x20' }
      - { series: 'api_gateway_http_request_duration_seconds_bucket{path="/api/v1/consumers/{name}/next", le="+Inf"}', values: '0+2x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 15m
        exp_samples: []
  - name: "requests are slow"
    interval: 1m
    input_series:
      - { series: 'api_gateway_http_request_duration_seconds_bucket{le="0.5"}', values: '0+90x20' }
      - { series: 'api_gateway_http_request_duration_seconds_bucket{le="1"}', values: '0+100x20' }
      - { series: 'api_gateway_http_request_duration_seconds_bucket{le="+Inf"}', values: '0+100x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ApiLatencyHigh", severity="P2"}', value: 1 }
  - name: "events wait and none is matched"
    interval: 1m
    input_series:
      - { series: 'event_processor_events_processed_total{instance="b"}', values: '5x20' }
      - { series: 'bowline_triggers_lag_events{instance="b"}', values: '40x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="NoEventsProcessed", severity="P0"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="EventRateLow", severity="P1"}', value: 1 }
          - { labels: '{alertname="NoEventsProcessed", severity="P0"}', value: 1 }
  - name: "events are matched slowly"
    interval: 1m
    input_series:
      - { series: 'event_processor_events_processed_total{instance="b"}', values: '0+9x20' }
      - { series: 'bowline_triggers_lag_events{instance="b"}', values: '40x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="EventRateLow", severity="P1"}', value: 1 }
  - name: "matching is held because the queue is full: that is another alert"
    interval: 1m
    input_series:
      - { series: 'event_processor_events_processed_total{instance="b"}', values: '5x20' }
      - { series: 'bowline_triggers_lag_events{instance="b"}', values: '40x20' }
      - { series: 'bowline_triggers_held{instance="b"}', values: '1x20' }
      - { series: 'event_processor_queue_depth{instance="b"}', values: '50000x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="QueueDepthCritical", severity="P1"}', value: 1 }
          - { labels: '{alertname="QueueDepthHigh", severity="P2"}', value: 1 }
  - name: "nothing happens on the chains"
    interval: 1m
    input_series:
      - { series: 'event_processor_events_processed_total{instance="b"}', values: '5x20' }
      - { series: 'bowline_triggers_lag_events{instance="b"}', values: '0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples: []
  - name: "wake-ups do not come"
    interval: 1m
    input_series:
      - { series: 'bowline_triggers_listening{instance="b"}', values: '1 0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="NotListening", severity="P3"}', value: 1 }
  - name: "an event is set aside"
    interval: 1m
    input_series:
      - { series: 'bowline_triggers_set_aside_total{instance="b"}', values: '0x5 1x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="EventsSetAside", severity="P3"}', value: 1 }
  - name: "a chain is behind"
    interval: 1m
    input_series:
      - { series: 'bowline_indexer_lag_blocks{chain="84532"}', values: '101x20' }
      - { series: 'bowline_indexer_lag_blocks{chain="1"}', values: '4x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="IndexerLagHigh", severity="P2"}', value: 1 }
  - name: "no endpoint of a chain answers, until one does"
    interval: 1m
    input_series:
      - { series: 'bowline_indexer_answered_timestamp_seconds{chain="84532", instance="e"}', values: '0+60x10 600x10 1260+60x20' }
      - { series: 'bowline_indexer_answered_timestamp_seconds{chain="84532", instance="a"}', values: '0x50' }
      - { series: 'bowline_indexer_answered_timestamp_seconds{chain="1", instance="e"}', values: '0+60x50' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 11m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ChainSilent", severity="P1"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 25m
        exp_samples: []
  - name: "an indexer that is gone, or has no database, says nothing of a chain's endpoints"
    interval: 1m
    input_series:
      - { series: 'bowline_indexer_answered_timestamp_seconds{chain="84532", instance="e"}', values: '0+60x5 _x40' }
      - { series: 'bowline_indexer_answered_timestamp_seconds{chain="84532", instance="a"}', values: '0x50' }
      - { series: 'bowline_indexer_answered_timestamp_seconds{chain="1", instance="f"}', values: '0+60x20 1200x5 1560+60x20' }
      - { series: 'bowline_circuit_breaker_state{instance="f", name="store"}', values: '0x20 2x5 0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 15m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="DatabaseAway", severity="P0"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 30m
        exp_samples: []
  - name: "logs that no version of the contract explains"
    interval: 1m
    input_series:
      - { series: 'bowline_indexer_undecoded_total{chain="84532", instance="e"}', values: '0x5 2x80' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="LogsUndecoded", severity="P3"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 70m
        exp_samples: []
  - name: "the figures of the whole are not read any more"
    interval: 1m
    input_series:
      - { series: 'bowline_store_figures_timestamp_seconds{instance="a"}', values: '0+60x5 300x20' }
      - { series: 'bowline_store_figures_timestamp_seconds{instance="b"}', values: '0+60x30' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="FiguresOld", severity="P2"}', value: 1 }
  - name: "many jobs wait"
    interval: 1m
    input_series:
      - { series: 'event_processor_queue_depth{instance="b"}', values: '10001x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="QueueDepthHigh", severity="P2"}', value: 1 }
  - name: "a fifth of the deliveries fails"
    interval: 1m
    input_series:
      - { series: 'action_worker_jobs_processed_total{action_type="rest", status="success"}', values: '0+80x20' }
      - { series: 'action_worker_jobs_processed_total{action_type="rest", status="failed"}', values: '0+20x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="ActionFailureRateHigh", severity="P2"}', value: 1 }
  - name: "most deliveries fail"
    interval: 1m
    input_series:
      - { series: 'action_worker_jobs_processed_total{action_type="rest", status="success"}', values: '0+20x20' }
      - { series: 'action_worker_jobs_processed_total{action_type="telegram", status="failed"}', values: '0+80x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="ActionFailureRateCritical", severity="P1"}', value: 1 }
          - { labels: '{alertname="ActionFailureRateHigh", severity="P2"}', value: 1 }
  - name: "a circuit breaker is open"
    interval: 1m
    input_series:
      - { series: 'bowline_circuit_breakers_open{kind="trigger", instance="c"}', values: '0x3 1x20' }
      - { series: 'bowline_circuit_breakers_open{kind="trigger", instance="d"}', values: '0x3 1x20' }
      - { series: 'bowline_circuit_breakers_open{kind="destination", instance="c"}', values: '0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="CircuitBreakersOpen", severity="P3"}', value: 1 }
  - name: "jobs are given up"
    interval: 1m
    input_series:
      - { series: 'action_worker_dlq_size{instance="c"}', values: '7x20 9x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 15m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="DeadLettersGrow", severity="P3"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 40m
        exp_samples: []
  - name: "connections run out"
    interval: 1m
    input_series:
      - { series: 'db_pool_connections{instance="a"}', values: '10x20' }
      - { series: 'db_pool_idle_connections{instance="a"}', values: '1x20' }
      - { series: 'db_pool_max_connections{instance="a"}', values: '10x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ConnectionPoolFull", severity="P2"}', value: 1 }
  - name: "the store writes slowly"
    interval: 1m
    input_series:
      - { series: 'bowline_store_append_seconds_bucket{instance="a", le="0.1"}', values: '0+90x20' }
      - { series: 'bowline_store_append_seconds_bucket{instance="a", le="0.25"}', values: '0+100x20' }
      - { series: 'bowline_store_append_seconds_bucket{instance="a", le="+Inf"}', values: '0+100x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QueriesSlow", severity="P3"}', value: 1 }
  - name: "statements wait for a lock, one after the other"
    interval: 1m
    input_series:
      - { series: 'bowline_store_oldest_statement_seconds{instance="a"}', values: '0x3 9 0 8 7 0 9 9 8 0 9 7 9 8 0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="StatementsHang", severity="P3"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 25m
        exp_samples: []
  - name: "PostgreSQL has few connections left"
    interval: 1m
    input_series:
      - { series: 'pg_stat_activity_count{datname="erc8004_backend", state="active"}', values: '40x20' }
      - { series: 'pg_stat_activity_count{datname="erc8004_backend", state="idle"}', values: '41x20' }
      - { series: 'pg_settings_max_connections', values: '100x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ConnectionsNearLimit", severity="P2"}', value: 1 }
  - name: "a replica is behind"
    interval: 1m
    input_series:
      - { series: 'pg_replication_lag_seconds{instance="r"}', values: '61x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ReplicationLagHigh", severity="P2"}', value: 1 }
  - name: "the database grows by 14 GB a day"
    interval: 1m
    input_series:
      - { series: 'pg_database_size_bytes{datname="erc8004_backend"}', values: '0+1e7x1600' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 30m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 25h
        exp_samples:
          - { labels: '{alertname="DatabaseGrowsFast", severity="P3"}', value: 1 }
  - name: "Redis is full, and another one is down"
    interval: 1m
    input_series:
      - { series: 'redis_memory_used_bytes{instance="q"}', values: '501e6x20' }
      - { series: 'redis_up{instance="q"}', values: '1x20' }
      - { series: 'redis_up{instance="p"}', values: '0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RedisDown", severity="P2"}', value: 1 }
          - { labels: '{alertname="RedisMemoryHigh", severity="P3"}', value: 1 }
  - name: "the machine is busy"
    interval: 1m
    input_series:
      - { series: 'node_cpu_seconds_total{instance="m", cpu="0", mode="idle"}', values: '0+11x20' }
      - { series: 'node_cpu_seconds_total{instance="m", cpu="0", mode="iowait"}', values: '0+13x20' }
      - { series: 'node_memory_MemAvailable_bytes{instance="m"}', values: '14x20' }
      - { series: 'node_memory_MemTotal_bytes{instance="m"}', values: '100x20' }
      - { series: 'node_filesystem_avail_bytes{instance="m", mountpoint="/", fstype="ext4"}', values: '19x20' }
      - { series: 'node_filesystem_size_bytes{instance="m", mountpoint="/", fstype="ext4"}', values: '100x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="CpuHigh", severity="P2"}', value: 1 }
          - { labels: '{alertname="DiskFull", severity="P1"}', value: 1 }
          - { labels: '{alertname="IoWaitHigh", severity="P3"}', value: 1 }
          - { labels: '{alertname="MemoryHigh", severity="P2"}', value: 1 }
  - name: "a chain whose sequencer stops, and goes on"
    interval: 1m
    input_series:
      - { series: 'accumen_blocks_produced_total{instance="s"}', values: '0+2x10 20x15 22+2x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 14m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AccumenBlockProductionStopped", severity="critical"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 30m
        exp_samples: []
  - name: "many transactions of a chain fail"
    interval: 1m
    input_series:
      - { series: 'accumen_transaction_failures_total{instance="s"}', values: '0+7x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AccumenHighErrorRate", severity="critical"}', value: 1 }
  - name: "a chain's pool fills up, and its blocks are slow"
    interval: 1m
    input_series:
      - { series: 'accumen_mempool_size{instance="s"}', values: '40001x20' }
      - { series: 'accumen_block_production_duration_seconds{instance="s"}', values: '1x10 31x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AccumenMempoolFull", severity="warning"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="AccumenMempoolFull", severity="warning"}', value: 1 }
          - { labels: '{alertname="AccumenSlowBlocks", severity="warning"}', value: 1 }
  - name: "agents are stopped, and their disk is full"
    interval: 1m
    input_series:
      - { series: 'bowline_agents_stopped{instance="x"}', values: '0 1x10' }
      - { series: 'bowline_agents_store_stuck{instance="x"}', values: '0 1x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 0m
        exp_samples: []
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="AgentStoreStuck", severity="P1"}', value: 1 }
          - { labels: '{alertname="AgentsStopped", severity="P1"}', value: 1 }
  - name: "an agent crashes until it is in quarantine, and its messages are given up"
    interval: 1m
    input_series:
      - { series: 'caxton_agent_crashes_total{instance="x"}', values: '0+3x20' }
      - { series: 'caxton_message_errors_total{instance="x"}', values: '0+10x20' }
      - { series: 'caxton_messages_received_total{instance="x"}', values: '0+100x20' }
      - { series: 'bowline_agents{instance="x", state="failed"}', values: '0x5 1x15' }
      - { series: 'bowline_agents_letters_total{instance="x", reason="handler_failed"}', values: '0+1x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="AgentErrorRateHigh", severity="P2"}', value: 1 }
          - { labels: '{alertname="AgentLettersGrow", severity="P3"}', value: 1 }
          - { labels: '{alertname="AgentsCrash", severity="P2"}', value: 1 }
          - { labels: '{alertname="AgentsInQuarantine", severity="P2"}', value: 1 }
  - name: "agents are slow, hold much, and get less than half of their messages"
    interval: 1m
    input_series:
      - { series: 'caxton_message_processing_duration_seconds_bucket{instance="x", le="1"}', values: '0+90x30' }
      - { series: 'caxton_message_processing_duration_seconds_bucket{instance="x", le="2.5"}', values: '0+100x30' }
      - { series: 'caxton_message_processing_duration_seconds_bucket{instance="x", le="+Inf"}', values: '0+100x30' }
      - { series: 'caxton_message_queue_depth{instance="x"}', values: '10001x30' }
      - { series: 'bowline_agents_mailboxes_bytes{instance="x"}', values: '81x30' }
      - { series: 'bowline_agents_mailboxes_max_bytes{instance="x"}', values: '100x30' }
      - { series: 'bowline_agents_admitted_percent{instance="x"}', values: '40x30' }
      - { series: 'caxton_memory_usage_bytes{instance="x"}', values: '81x30' }
      - { series: 'caxton_memory_limit_bytes{instance="x"}', values: '100x30' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname!~"EventProcessorDown|ActionWorkersDown|IndexerDown|ApiGatewayDown"})'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AgentMailboxesFull", severity="P2"}', value: 1 }
          - { labels: '{alertname="AgentMemoryHigh", severity="P2"}', value: 1 }
          - { labels: '{alertname="AgentMessagesHeld", severity="P2"}', value: 1 }
          - { labels: '{alertname="AgentMessagesPileUp", severity="P2"}', value: 1 }
          - { labels: '{alertname="AgentsSlow", severity="P3"}', value: 1 }
  - name: "a cluster member has every problem"
    interval: 1m
    input_series:
      - { series: 'caxton_cluster_certificate_expiry_timestamp_seconds{instance="x"}', values: '86400x20' }
      - { series: 'caxton_cluster_term{instance="x"}', values: '1+1x20' }
      - { series: 'caxton_cluster_damaged{instance="x"}', values: '1x20' }
      - { series: 'caxton_cluster_degraded{instance="x"}', values: '1x20' }
      - { series: 'caxton_cluster_nodes_failed{instance="x"}', values: '1x20' }
      - { series: 'caxton_cluster_queued_writes{instance="x"}', values: '142x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Cluster.*"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ClusterCertificateExpiring", severity="P2"}', value: 1 }
          - { labels: '{alertname="ClusterLeaderUnstable", severity="P2"}', value: 1 }
          - { labels: '{alertname="ClusterNodeDamaged", severity="P1"}', value: 1 }
          - { labels: '{alertname="ClusterNodeDegraded", severity="P0"}', value: 1 }
          - { labels: '{alertname="ClusterNodeDown", severity="P1"}', value: 1 }
          - { labels: '{alertname="ClusterWritesQueued", severity="P1"}', value: 1 }
  - name: "an unclustered node raises no cluster alert"
    interval: 1m
    input_series:
      - { series: 'caxton_cluster_certificate_expiry_timestamp_seconds{instance="x"}', values: '0x20' }
      - { series: 'caxton_cluster_term{instance="x"}', values: '0x20' }
      - { series: 'caxton_cluster_damaged{instance="x"}', values: '0x20' }
      - { series: 'caxton_cluster_degraded{instance="x"}', values: '0x20' }
      - { series: 'caxton_cluster_nodes_failed{instance="x"}', values: '0x20' }
      - { series: 'caxton_cluster_queued_writes{instance="x"}', values: '0x20' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Cluster.*"})'
        eval_time: 15m
        exp_samples: []
  - name: "the bridge alerts fire only while writes wait"
    interval: 1m
    input_series:
      - { series: 'bowline_chain_bridge_budget_exhausted{instance="x"}', values: '1x5 0x10' }
      - { series: 'bowline_chain_bridge_operations_held{instance="x"}', values: '1x5 0x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Bridge.*"})'
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="BridgeBudgetExhausted", severity="P1"}', value: 1 }
          - { labels: '{alertname="BridgeOperationsHeld", severity="P1"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Bridge.*"})'
        eval_time: 10m
        exp_samples: []
  - name: "stalled finality and a wrong clock fire until they end"
    interval: 1m
    input_series:
      - { series: 'bowline_chain_finality_wait_seconds{instance="x"}', values: '0+60x5 5x10' }
      - { series: 'bowline_chain_clock_fault{instance="x"}', values: '1x5 0x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Chain(Finality|Clock).*"})'
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="ChainFinalityStalled", severity="P1"}', value: 1 }
          - { labels: '{alertname="ChainClockWrong", severity="P1"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Chain(Finality|Clock).*"})'
        eval_time: 10m
        exp_samples: []
  - name: "a rewind, a missed backup and a frozen endpoint fire until they end, on members that run every role"
    interval: 1m
    input_series:
      - { series: 'up{job="bowline", instance="x"}', values: '1x140' }
      - { series: 'accumen_blocks_produced_total{instance="standby"}', values: '0x140' }
      - { series: 'accumen_current_height{instance="standby"}', values: '0+2x140' }
      - { series: 'bowline_rewind_halted{instance="x"}', values: '1x130 0x10' }
      - { series: 'bowline_backup_overdue{instance="x"}', values: '1x130 0x10' }
      - { series: 'bowline_indexer_head_block{instance="x", chain="1"}', values: '7x130 8+1x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 125m
        exp_samples:
          - { labels: '{alertname="SigningHaltedByRewind", severity="P0"}', value: 1 }
          - { labels: '{alertname="BackupOverdue", severity="P1"}', value: 1 }
          - { labels: '{alertname="ChainNotAdvancing", severity="P1"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 135m
        exp_samples: []
  - name: "a stopped checkpoint log and a failing witness fire until they end"
    interval: 1m
    input_series:
      - { series: 'bowline_checkpoint_log_stopped{instance="x"}', values: '1x20 0x10' }
      - { series: 'bowline_checkpoint_witnesses_failing{instance="x"}', values: '2x20 0x10' }
    promql_expr_test:
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Checkpoint.*|Witness.*"})'
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="CheckpointLogStopped", severity="P1"}', value: 1 }
          - { labels: '{alertname="WitnessFailing", severity="P2"}', value: 1 }
      - expr: 'max by (alertname, severity) (ALERTS{alertstate="firing", alertname=~"Checkpoint.*|Witness.*"})'
        eval_time: 25m
        exp_samples: []
