"""What users and operators do, one file per area."""
