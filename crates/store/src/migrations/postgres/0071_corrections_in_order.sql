-- A stream's corrections in the order of its chain. Other commitments have no entry.
CREATE INDEX ves_commitments_corrections ON ves_commitments (tenant_id, store_id, chain_position) WHERE corrects IS NOT NULL;
