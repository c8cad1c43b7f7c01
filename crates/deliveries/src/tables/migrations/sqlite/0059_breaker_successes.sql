-- The last success that a circuit breaker heard of. By it a receiver that recovers for a moment is told from one that fails all the time.
ALTER TABLE circuit_breaker_state ADD COLUMN last_success_at INTEGER;
ALTER TABLE destination_breakers ADD COLUMN last_success_at INTEGER;
