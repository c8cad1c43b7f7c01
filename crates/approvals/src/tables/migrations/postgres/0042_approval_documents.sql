-- Documents of approvals under the SHA-256 of their bytes.
CREATE TABLE approval_documents (
    tenant_id uuid NOT NULL,
    sha256 bytea NOT NULL,
    content bytea NOT NULL,
    PRIMARY KEY (tenant_id, sha256)
);
