-- Rotations of the node's own keys. The primary key gives each key at most one successor.
CREATE TABLE IF NOT EXISTS key_rotations (
    kind text NOT NULL,
    previous_id text NOT NULL,
    next_id text NOT NULL,
    -- 0: announced, 1: active, 2: finished.
    stage bigint NOT NULL CHECK (stage BETWEEN 0 AND 2),
    succession text,
    sealed_next bytea,
    sealed_previous bytea,
    PRIMARY KEY (kind, previous_id)
);
