# Alerts for Prometheus. Severities are those of docs/runbooks/triggers.md: P0 page at once, P1 within 15 minutes, P2 within an
# hour, P3 within four. Those of a chain of contracts are `critical` and `warning`. `fix` is what to type first. `promtool test rules alerts_test.yaml` plays each of them.
groups:
  # The scrape job `bowline` stands for processes that run every role.
  - name: processes
    rules:
      - alert: EventProcessorDown
        expr: 'absent(up{job=~"event-processor|bowline"} == 1)'
        for: 1m
        labels: { severity: P0 }
        annotations:
          summary: 'No event processor answers'
          cause: 'No process matches events: nothing is lost, but nothing happens.'
          fix: 'docker compose up -d event-processor'
      - alert: ActionWorkersDown
        expr: 'absent(up{job=~"action-workers|bowline"} == 1)'
        for: 1m
        labels: { severity: P0 }
        annotations:
          summary: 'No action worker answers'
          cause: 'Jobs gather in the queue and no worker delivers them.'
          fix: 'docker compose up -d action-workers'
      - alert: IndexerDown
        expr: 'absent(up{job=~"ponder-indexers|bowline"} == 1)'
        for: 2m
        labels: { severity: P1 }
        annotations:
          summary: 'No indexer answers'
          cause: 'New logs of the chains are not put in the event log; they are when it comes back.'
          fix: 'docker compose up -d ponder-indexers'
      - alert: ApiGatewayDown
        expr: 'absent(up{job=~"api-gateway|bowline"} == 1)'
        for: 1m
        labels: { severity: P0 }
        annotations:
          summary: 'The API does not answer'
          cause: 'Clients get no answer.'
          fix: 'docker compose restart api-gateway'
      - alert: DatabaseAway
        expr: 'max by (instance) (bowline_circuit_breaker_state{name="store"}) == 2'
        for: 1m
        labels: { severity: P0 }
        annotations:
          summary: '{{ $labels.instance }} does not reach its database'
          cause: 'PostgreSQL is down, or refuses connections.'
          fix: 'docker compose up -d postgres; then bowline doctor --check ready --check db_connections'
      - alert: SigningHaltedByRewind
        expr: max by (instance) (bowline_rewind_halted) == 1
        labels: { severity: P0 }
        annotations:
          summary: '{{ $labels.instance }} has stopped signing events'
          cause: 'The database has lost acknowledged events, as after a failover to an asynchronous standby.'
          fix: 'bowline doctor; then docs/operations/backups.md'
      - alert: CheckpointLogStopped
        expr: max(bowline_checkpoint_log_stopped) == 1
        for: 5m
        labels: { severity: P1 }
        annotations:
          summary: 'The checkpoint log signs no new checkpoints'
          cause: 'A restore lost entries that were signed, or a commitment is damaged. Events are not affected.'
          fix: 'bowline checkpoints status; then docs/guides/witnesses.md'
      - alert: WitnessFailing
        expr: max(bowline_checkpoint_witnesses_failing) > 0
        for: 15m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value }} of the witnesses do not cosign'
          cause: 'A witness is down or slow, or its monitor has raised an alarm. Events are not affected.'
          fix: 'bowline checkpoints status; then contact the operator of that witness'
      - alert: BackupOverdue
        expr: max(bowline_backup_overdue) == 1
        for: 2h
        labels: { severity: P1 }
        annotations:
          summary: 'A scheduled backup is two hours overdue'
          cause: 'Backups fail, or their destination is unreachable. The log lines of the component `backup` have the error.'
          fix: 'bowline backup list; then check the destination and its credentials'
      - alert: ReadOnly
        expr: max by (instance) (bowline_read_only) == 1
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $labels.instance }} takes no events'
          cause: 'The disk of the store is full.'
          fix: 'make room on the disk; bowline doctor --check disk_space'
      - alert: FiguresOld
        expr: time() - min(bowline_store_figures_timestamp_seconds) > 60
        for: 1m
        labels: { severity: P2 }
        annotations:
          summary: 'Figures of the whole system are {{ $value | humanizeDuration }} old'
          cause: 'A process can''t read them from the store: a table is locked, or the database is slow or away. Queue depth, dead letters and breakers on /metrics are old.'
          fix: 'bowline doctor --check ready --check lock_contention'
  # Requests of monitoring are not counted: where clients ask little, they would hide that all of them are refused. Neither are
  # the times of requests that wait for an event.
  - name: api
    rules:
      - alert: ApiErrorRateHigh
        expr: 'sum(rate(api_gateway_http_requests_total{status=~"5..", path!~"/(metrics|ready|status)|(/api/v1)?/health.*"}[5m])) / sum(rate(api_gateway_http_requests_total{path!~"/(metrics|ready|status)|(/api/v1)?/health.*"}[5m])) > 0.05'
        for: 2m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of requests fail'
          cause: 'The database or Redis is away, or the gateway has a defect.'
          fix: 'bowline doctor; then docker compose logs --tail 100 api-gateway'
      - alert: ApiErrorRateCritical
        expr: 'sum(rate(api_gateway_http_requests_total{status=~"5..", path!~"/(metrics|ready|status)|(/api/v1)?/health.*"}[5m])) / sum(rate(api_gateway_http_requests_total{path!~"/(metrics|ready|status)|(/api/v1)?/health.*"}[5m])) > 0.5'
        for: 2m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of requests fail'
          cause: 'The database or Redis is away, or the gateway has a defect.'
          fix: 'bowline doctor; then docker compose restart api-gateway'
      - alert: ApiLatencyHigh
        expr: 'histogram_quantile(0.95, sum by (le) (rate(api_gateway_http_request_duration_seconds_bucket{path!~"/(metrics|ready|status)|(/api/v1)?/health.*|.*/next"}[5m]))) > 0.5'
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: 'The slowest twentieth of requests takes more than {{ $value | humanizeDuration }}'
          cause: 'The database is slow, or all its connections are taken.'
          fix: 'bowline doctor --check db_pool --check lock_contention'
  - name: events
    rules:
      - alert: NoEventsProcessed
        expr: max(bowline_triggers_lag_events) > 0 and on () max(rate(event_processor_events_processed_total[2m])) == 0 unless on () max(bowline_triggers_held) == 1
        for: 2m
        labels: { severity: P0 }
        annotations:
          summary: 'Events wait and none is matched'
          cause: 'The event processor hangs, or can''t reach its database.'
          fix: 'bowline doctor --check matching; then docker compose restart event-processor'
      - alert: EventRateLow
        expr: max(rate(event_processor_events_processed_total[5m])) * 60 < 10 and on () max(bowline_triggers_lag_events) > 0 unless on () max(bowline_triggers_held) == 1
        for: 5m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $value | humanize }} events a minute are matched, and more wait'
          cause: 'The event processor is slow, or its database is.'
          fix: 'bowline doctor --check matching --check lock_contention'
      - alert: NotListening
        expr: max(bowline_triggers_listening) == 0
        for: 5m
        labels: { severity: P3 }
        annotations:
          summary: 'Wake-ups do not come'
          cause: 'The connection for notifications is broken; polls find the events a few seconds later.'
          fix: 'bowline doctor --check matching; docker compose restart event-processor if it stays'
      - alert: EventsSetAside
        expr: sum(increase(bowline_triggers_set_aside_total[1h])) > 0
        labels: { severity: P3 }
        annotations:
          summary: '{{ $value | humanize }} events of the last hour could not be matched'
          cause: 'A trigger can''t be evaluated for these events; the others are not held up.'
          fix: 'docker compose logs event-processor | grep ''set aside'''
      - alert: IndexerLagHigh
        expr: max by (chain) (bowline_indexer_lag_blocks) > 100
        for: 10m
        labels: { severity: P2 }
        annotations:
          summary: 'Chain {{ $labels.chain }} is {{ $value | humanize }} blocks behind'
          cause: 'Its endpoints are away, slow or limit requests.'
          fix: 'bowline doctor --check indexer_lag --check indexer_endpoints'
      - alert: ChainSilent
        expr: 'time() - max by (chain) (bowline_indexer_answered_timestamp_seconds > 0) > 120 unless on () max(bowline_circuit_breaker_state{name="store"}) == 2'
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: 'No endpoint of chain {{ $labels.chain }} has answered for {{ $value | humanizeDuration }}'
          cause: 'Its endpoints are away or refuse requests. What happens on the chain is read once one answers.'
          fix: 'bowline doctor --check indexer_endpoints; then check <NET>_RPC_URL, or add an endpoint'
      - alert: ChainNotAdvancing
        expr: max by (chain) (bowline_indexer_head_block > 0) == max by (chain) (bowline_indexer_head_block offset 15m)
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: 'The head of chain {{ $labels.chain }} does not advance'
          cause: 'Its endpoint has stopped syncing, or the chain has halted.'
          fix: 'bowline doctor --check indexer_lag; then configure another endpoint'
      - alert: LogsUndecoded
        expr: sum by (chain) (increase(bowline_indexer_undecoded_total[1h])) > 0
        labels: { severity: P3 }
        annotations:
          summary: '{{ $value | humanize }} logs of chain {{ $labels.chain }} could not be decoded in the last hour'
          cause: 'The contract emits events that this version does not know. They are in the event log as they came, and triggers on their fields do not match them.'
          fix: 'bowline --version; then install a release that knows the contract'
  - name: actions
    rules:
      - alert: QueueDepthHigh
        expr: max(event_processor_queue_depth) > 10000
        for: 1m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanize }} jobs wait'
          cause: 'Jobs come faster than they are delivered.'
          fix: 'docker compose up -d --scale action-workers=3'
      - alert: QueueDepthCritical
        expr: max(event_processor_queue_depth) >= 50000
        labels: { severity: P1 }
        annotations:
          summary: '{{ $value | humanize }} jobs wait, and matching is held'
          cause: 'Jobs come much faster than they are delivered; events wait in the event log until the queue drains.'
          fix: 'docker compose up -d --scale action-workers=3; then bowline doctor --check queue_depth --check deliveries'
      - alert: ActionFailureRateHigh
        expr: 'sum(rate(action_worker_jobs_processed_total{status="failed"}[5m])) / sum(rate(action_worker_jobs_processed_total[5m])) > 0.1'
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of deliveries fail'
          cause: 'A receiver refuses or does not answer.'
          fix: 'bowline doctor --check deliveries; then mend the receiver'
      - alert: ActionFailureRateCritical
        expr: 'sum(rate(action_worker_jobs_processed_total{status="failed"}[5m])) / sum(rate(action_worker_jobs_processed_total[5m])) > 0.5'
        for: 5m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of deliveries fail'
          cause: 'Receivers refuse, or this machine reaches nothing outside.'
          fix: 'bowline doctor --check deliveries; then check the network of the workers'
      - alert: CircuitBreakersOpen
        expr: max by (kind) (bowline_circuit_breakers_open) > 0
        labels: { severity: P3 }
        annotations:
          summary: '{{ $value | humanize }} circuit breakers of kind {{ $labels.kind }} are open'
          cause: 'So many deliveries in a row failed; their jobs wait until a try succeeds.'
          fix: 'bowline doctor --check breakers; mend the receiver, the rest goes by itself'
      - alert: DeadLettersGrow
        expr: max(delta(action_worker_dlq_size[15m])) > 0
        labels: { severity: P3 }
        annotations:
          summary: '{{ $value | humanize }} more jobs were given up'
          cause: 'Their receivers refused them so often as the settings say.'
          fix: 'bowline doctor --check job_letters; bowline deliveries list --state dead; fix the cause; bowline deliveries retry --all'
  - name: database
    rules:
      - alert: ConnectionPoolFull
        expr: max by (instance) ((db_pool_connections - db_pool_idle_connections) / db_pool_max_connections) > 0.8
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the connections of {{ $labels.instance }} are taken'
          cause: 'Slow queries hold them, or there are too few.'
          fix: 'bowline doctor --check db_pool --check lock_contention; then raise DB_MAX_CONNECTIONS'
      - alert: QueriesSlow
        expr: histogram_quantile(0.95, sum by (le, instance) (rate(bowline_store_append_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: P3 }
        annotations:
          summary: 'The slowest twentieth of writes of {{ $labels.instance }} takes more than {{ $value | humanizeDuration }}'
          cause: 'The disk of the database is slow, or a session holds its locks.'
          fix: 'bowline doctor --check lock_contention --check counter_locks'
      - alert: StatementsHang
        expr: max(avg_over_time(bowline_store_oldest_statement_seconds[5m])) > 1
        for: 5m
        labels: { severity: P3 }
        annotations:
          summary: 'PostgreSQL works on statements for {{ $value | humanizeDuration }}, or they wait for a lock'
          cause: 'A session holds locks, a query is slow, or the disk of the database is.'
          fix: 'bowline doctor --check lock_contention --check indexes'
      - alert: ConnectionsNearLimit
        expr: sum(pg_stat_activity_count) / max(pg_settings_max_connections) > 0.8
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of PostgreSQL''s connections are taken'
          cause: 'More processes, or larger pools, than PostgreSQL is set up for.'
          fix: 'lower DB_MAX_CONNECTIONS, or raise max_connections of PostgreSQL'
      - alert: ReplicationLagHigh
        expr: max by (instance) (pg_replication_lag_seconds) > 60
        for: 1m
        labels: { severity: P2 }
        annotations:
          summary: 'Replica {{ $labels.instance }} is {{ $value | humanizeDuration }} behind'
          cause: 'The replica is slow or cut off.'
          fix: 'psql -c ''SELECT * FROM pg_stat_replication'' on the primary'
      - alert: DatabaseGrowsFast
        expr: max by (datname) (delta(pg_database_size_bytes[1d])) > 10e9
        for: 1h
        labels: { severity: P3 }
        annotations:
          summary: 'Database {{ $labels.datname }} grew by {{ $value | humanize }}B in a day'
          cause: 'More events or jobs than before, or nothing is forgotten.'
          fix: 'bowline doctor --check tables; then lower triggers.delivery.jobs_keep_days and triggers.matching.processed_keep_days, or set triggers.delivery.dead_letters_keep_days'
      - alert: RedisMemoryHigh
        expr: max by (instance) (redis_memory_used_bytes) > 500e6
        for: 5m
        labels: { severity: P3 }
        annotations:
          summary: 'Redis {{ $labels.instance }} uses {{ $value | humanize }}B'
          cause: 'Many jobs wait, or something else is kept there.'
          fix: 'redis-cli LLEN action_jobs; then docker compose up -d --scale action-workers=3'
      - alert: RedisDown
        expr: max by (instance) (redis_up) == 0
        for: 1m
        labels: { severity: P2 }
        annotations:
          summary: 'Redis {{ $labels.instance }} does not answer'
          cause: 'It is down; workers ask PostgreSQL meanwhile, which is slower.'
          fix: 'docker compose up -d redis'
  # Of a chain of contracts. An idle one makes a block each 30 seconds.
  - name: chain
    rules:
      - alert: AccumenBlockProductionStopped
        # A standby produces no blocks, but its height advances.
        expr: increase(accumen_blocks_produced_total[5m]) == 0 unless changes(accumen_current_height[5m]) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'Block production has stopped'
          cause: 'The sequencer has stopped or can''t write; on a follower, no peer gives blocks.'
          fix: 'bowline doctor --check chain_blocks; then bowline chain status'
      - alert: AccumenHighErrorRate
        expr: rate(accumen_transaction_failures_total[5m]) > 0.1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'High transaction failure rate'
          cause: 'Clients send what contracts refuse, or a contract has a defect.'
          fix: 'bowline chain blocks; then bowline chain explain; the failures'' messages name the contract'
      - alert: AccumenMempoolFull
        expr: accumen_mempool_size > 40000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Mempool is nearly full'
          cause: 'More transactions come than blocks take.'
          fix: 'bowline doctor --check chain_pool; then raise chain.transactions_max or chain.pool.max_size'
      - alert: AccumenSlowBlocks
        expr: accumen_block_production_duration_seconds > 30
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: 'Block production is slow'
          cause: 'The disk or the processors are busy, or blocks are too large for them.'
          fix: 'bowline doctor --check chain_execution; then lower chain.transactions_max'
      - alert: ChainFinalityStalled
        expr: bowline_chain_finality_wait_seconds > 60
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: 'Receipts and bridge writes of {{ $labels.instance }} wait for followers'
          cause: 'Fewer than chain.min_followers followers have acknowledged a block.'
          fix: 'bowline chain status; then docs/runbooks/chain.md#receipts-do-not-become-final'
      - alert: ChainClockWrong
        expr: bowline_chain_clock_fault == 1
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: 'The clock of {{ $labels.instance }} disagrees with the chain'
          cause: 'The host clock has jumped, or the chain was stopped for a long time.'
          fix: 'check the host clock; then docs/runbooks/chain.md#the-clock-is-wrong'
      - alert: BridgeBudgetExhausted
        expr: bowline_chain_bridge_budget_exhausted > 0
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: 'Writes of {{ $labels.instance }} to Accumulate wait until 00:00 UTC'
          cause: 'They have used their share of the daily credit budget.'
          fix: 'bowline doctor --check chain_bridge; if the load is legitimate, raise chain.bridge.credits.daily_budget'
      - alert: BridgeOperationsHeld
        expr: bowline_chain_bridge_operations_held > 0
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $labels.instance }} sends no contract operations to Accumulate'
          cause: 'Its bridge key differs from that of an earlier sequencer.'
          fix: 'bowline doctor --check chain_bridge; then give every sequencer the same chain.bridge.private_key'
  - name: agents
    rules:
      - alert: AgentsStopped
        expr: max by (instance) (bowline_agents_stopped) == 1
        labels: { severity: P1 }
        annotations:
          summary: 'All agents of {{ $labels.instance }} are stopped'
          cause: 'An operator has stopped them in an emergency. Messages to them are refused; those that waited are kept.'
          fix: 'bowline doctor --check agents_flow; then bowline agent emergency-stop --lift'
      - alert: AgentStoreStuck
        expr: max by (instance) (bowline_agents_store_stuck) == 1
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $labels.instance }} can''t write its agents'' store'
          cause: 'The disk is full or fails. Durable messages are refused, and agents wait for their last write.'
          fix: 'make room on the disk; bowline doctor --check agents_store --check disk_space'
      - alert: AgentMessagesHeld
        expr: min by (instance) (bowline_agents_admitted_percent) < 100
        for: 15m
        labels: { severity: P2 }
        annotations:
          summary: 'The breaker of {{ $labels.instance }} lets {{ $value | humanize }} of 100 messages to agents pass'
          cause: 'It was opened, and is open or closes slowly.'
          fix: 'bowline agent node; then bowline agent breaker closed --ramp 10m'
      - alert: AgentMailboxesFull
        expr: max by (instance) (bowline_agents_mailboxes_bytes / bowline_agents_mailboxes_max_bytes) > 0.8
        for: 1m
        labels: { severity: P2 }
        annotations:
          summary: 'Mailboxes of {{ $labels.instance }} have taken {{ $value | humanizePercentage }} of their memory'
          cause: 'Agents get more messages than they handle. Once the memory is full, messages are refused.'
          fix: 'bowline doctor --check agents_mailboxes; then bowline agent slow'
      - alert: AgentMessagesPileUp
        expr: max by (instance) (caxton_message_queue_depth) > 10000
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanize }} messages wait for agents of {{ $labels.instance }}'
          cause: 'Agents are slow, suspended or too few.'
          fix: 'bowline doctor --check agents_mailboxes; then bowline agent slow'
      - alert: AgentErrorRateHigh
        expr: sum by (instance) (rate(caxton_message_errors_total[5m])) / sum by (instance) (rate(caxton_messages_received_total[5m])) > 0.05
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the calls of agents fail'
          cause: 'A new version has a defect, or one agent''s failures spread to agents that wait for it.'
          fix: 'bowline doctor --check agents_failures; then bowline agent breaker open'
      - alert: AgentsCrash
        expr: sum by (instance) (increase(caxton_agent_crashes_total[5m])) > 10
        labels: { severity: P2 }
        annotations:
          summary: 'Agents of {{ $labels.instance }} have crashed {{ $value | humanize }} times in five minutes'
          cause: 'A module panics, or takes more memory or gas than its manifest allows.'
          fix: 'bowline doctor --check agents_failures'
      - alert: AgentsInQuarantine
        expr: max by (instance) (bowline_agents{state="failed"}) > 0
        for: 1m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanize }} agents of {{ $labels.instance }} are in quarantine'
          cause: 'They failed too often, and take no messages until an operator restarts them.'
          fix: 'bowline doctor --check agents_failures; then bowline agent restart NAME'
      - alert: AgentLettersGrow
        expr: sum by (instance) (increase(bowline_agents_letters_total[15m])) > 0
        labels: { severity: P3 }
        annotations:
          summary: '{{ $value | humanize }} messages to agents were given up in 15 minutes'
          cause: 'No agent could handle them. They are kept, and can be sent again.'
          fix: 'bowline agent dead-letters list'
      - alert: AgentsSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(caxton_message_processing_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: P3 }
        annotations:
          summary: 'One of 100 calls of agents takes more than {{ $value | humanizeDuration }}'
          cause: 'An agent computes long, or the machine is busy.'
          fix: 'bowline agent slow; then bowline agent profile NAME'
      - alert: AgentMemoryHigh
        expr: max by (instance) (caxton_memory_usage_bytes / caxton_memory_limit_bytes) > 0.8
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $labels.instance }} has taken {{ $value | humanizePercentage }} of the memory that it may have'
          cause: 'Agents use much memory, or too many of them are loaded.'
          fix: 'bowline agent collect --aggressive'
  - name: cluster
    rules:
      - alert: ClusterCertificateExpiring
        expr: caxton_cluster_certificate_expiry_timestamp_seconds > 0 and caxton_cluster_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: 'The cluster certificate of {{ $labels.instance }} expires within 30 days'
          cause: 'It has not been rotated. Peers reject an expired certificate.'
          fix: 'caxton security rotate-certs'
      - alert: ClusterLeaderUnstable
        expr: changes(caxton_cluster_term[10m]) > 5
        for: 1m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $labels.instance }} has seen {{ $value }} elections in ten minutes'
          cause: 'The network or the disks are too slow for cluster.election_timeout_ms.'
          fix: 'bowline cluster ping; bowline cluster watch'
      - alert: ClusterNodeDamaged
        expr: caxton_cluster_damaged > 0
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: 'The replica on {{ $labels.instance }} is corrupt'
          cause: 'A checksum failed.'
          fix: 'bowline cluster verify --deep; then bowline cluster rebuild --node NODE --from-peers'
      - alert: ClusterNodeDegraded
        expr: caxton_cluster_degraded > 0
        for: 1m
        labels: { severity: P0 }
        annotations:
          summary: '{{ $labels.instance }} is outside the majority and runs no agents'
          cause: 'A partition, the loss of most nodes, or an isolation.'
          fix: 'bowline cluster status; bowline cluster detect-partition'
      - alert: ClusterNodeDown
        expr: caxton_cluster_nodes_failed > 0
        for: 1m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $labels.instance }} cannot reach {{ $value }} members'
          cause: 'A node has crashed or is partitioned.'
          fix: 'bowline cluster members'
      - alert: ClusterWritesQueued
        expr: caxton_cluster_queued_writes > 0
        for: 5m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $value }} messages exist only on the disk of {{ $labels.instance }}'
          cause: 'The node is in a minority, or an operator holds the replay.'
          fix: 'bowline cluster status; bowline cluster resolve-partition --prefer majority'
  - name: machine
    rules:
      - alert: CpuHigh
        expr: '1 - avg by (instance) (rate(node_cpu_seconds_total{mode="idle"}[5m])) > 0.8'
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the processors of {{ $labels.instance }} are busy'
          cause: 'More work than the machine can do.'
          fix: 'move action workers or indexers to another machine'
      - alert: MemoryHigh
        expr: 1 - node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes > 0.85
        for: 5m
        labels: { severity: P2 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the memory of {{ $labels.instance }} is taken'
          cause: 'Something leaks, or too much runs here.'
          fix: 'bowline doctor --check memory; docker stats --no-stream'
      - alert: DiskFull
        expr: '1 - node_filesystem_avail_bytes{fstype!~"tmpfs|overlay|squashfs"} / node_filesystem_size_bytes{fstype!~"tmpfs|overlay|squashfs"} > 0.8'
        for: 5m
        labels: { severity: P1 }
        annotations:
          summary: '{{ $value | humanizePercentage }} of {{ $labels.mountpoint }} on {{ $labels.instance }} is taken'
          cause: 'Logs, backups or the store grow.'
          fix: 'remove old logs and backups, or enlarge the disk; bowline backup prune'
      - alert: IoWaitHigh
        expr: 'avg by (instance) (rate(node_cpu_seconds_total{mode="iowait"}[5m])) > 0.2'
        for: 5m
        labels: { severity: P3 }
        annotations:
          summary: 'The processors of {{ $labels.instance }} wait {{ $value | humanizePercentage }} of their time for the disk'
          cause: 'Slow queries, or a slow disk.'
          fix: 'bowline doctor --check lock_contention; then a faster disk'
