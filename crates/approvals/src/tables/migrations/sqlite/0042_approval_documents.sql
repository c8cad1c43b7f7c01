-- Documents of approvals under the SHA-256 of their bytes.
CREATE TABLE approval_documents (
    tenant_id BLOB NOT NULL,
    sha256 BLOB NOT NULL,
    content BLOB NOT NULL,
    PRIMARY KEY (tenant_id, sha256)
) STRICT;
