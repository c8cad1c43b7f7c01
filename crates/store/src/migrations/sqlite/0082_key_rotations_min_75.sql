-- Rotations of the node's own keys. The primary key gives each key at most one successor.
CREATE TABLE IF NOT EXISTS key_rotations (
    kind TEXT NOT NULL,
    previous_id TEXT NOT NULL,
    next_id TEXT NOT NULL,
    -- 0: announced, 1: active, 2: finished.
    stage INTEGER NOT NULL CHECK (stage BETWEEN 0 AND 2),
    succession TEXT,
    sealed_next BLOB,
    sealed_previous BLOB,
    PRIMARY KEY (kind, previous_id)
) STRICT;
