-- Only the embedded store changes: its one writer paid for three trees a place.
COMMENT ON TABLE approval_places IS 'Who may read an approval, and who is waited for';
