-- A tenant's dead letters are listed without a look at those of the others.
CREATE INDEX dead_letter_events_of_tenant ON dead_letter_events (tenant_id, created_at, id);
