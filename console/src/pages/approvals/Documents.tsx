// A request's documents: the list, a preview of images and PDFs, and the upload.

import { useEffect, useMemo, useState } from "preact/hooks";
import { getBytes, post } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { save } from "../../ui/browser";
import { bytes } from "../../ui/format";
import { Action } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { visible } from "../../ui/text";
import { Empty, Problem } from "../../ui/values";
import type { Actor } from "./actor";
import { previewType, SIGNATURE_BYTES } from "./previewType";

type Approval = ApprovalSchema["Approval"];

interface Props {
  who: Actor;
  found: Approval;
  onEdited: (response: { data: Approval }) => Promise<void>;
  /** The name of the file that is being uploaded. */
  uploading?: string;
  onUploading: (name?: string) => void;
}

export function Documents({ who, found: { id, documents, permissions }, onEdited, uploading, onUploading }: Props) {
  const [error, setError] = useState<unknown>(undefined);
  const entries = Object.entries(documents);
  const add = (file?: File): void => {
    setError(undefined);
    if (!file) return;
    onUploading(file.name);
    void post("approvals/workflow-instances/{id}/documents", { id, name: file.name }, file, who)
      .then(onEdited, setError)
      .finally(() => onUploading(undefined));
  };
  if (entries.length === 0 && !permissions.attach && error === undefined) return null;
  return (
    <>
      <h2>Documents</h2>
      {entries.length === 0 && <Empty>No documents.</Empty>}
      <ul class="documents">
        {entries.map(([name, { sha256, bytes: size }]) => (
          // A replaced document must not keep the preview of its predecessor.
          <DocumentItem
            key={`${sha256} ${name}`}
            name={name}
            size={size}
            download={() => getBytes("approvals/workflow-instances/{id}/documents/{sha256}", { id, sha256 }, who)}
          />
        ))}
      </ul>
      {permissions.attach && (
        <form class="fields">
          <label>
            <span>Add a document or replace one with the same name. This resets existing votes.</span>
            <input type="file" disabled={uploading !== undefined} onChange={(event) => add(event.currentTarget.files?.[0])} />
          </label>
        </form>
      )}
      {uploading !== undefined && (
        <p class="notice" role="status">
          Uploading <bdi>{uploading}</bdi>…
        </p>
      )}
      {error !== undefined && <Problem error={error} />}
    </>
  );
}

function DocumentItem({ name, size, download }: { name: string; size: number; download: () => Promise<Blob> }) {
  const [isOpen, setOpen] = useState(false);
  const loadPreview = async (): Promise<Blob | undefined> => {
    const file = await download();
    const type = previewType(new Uint8Array(await file.slice(0, SIGNATURE_BYTES).arrayBuffer()));
    return type === undefined ? undefined : new Blob([file], { type });
  };
  return (
    <li>
      <div class="actions">
        <span class="document-name">
          <bdi>{name}</bdi> <small>{bytes(size)}</small>
        </span>
        <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          Preview
        </button>
        <Action text="Download" run={async () => save(await download(), name)} />
      </div>
      <div aria-live="polite">
        {isOpen && (
          <Loaded load={loadPreview}>
            {(file) =>
              file ? (
                <Preview file={file} name={name} />
              ) : (
                <Empty>Only PNG, JPEG, GIF, WebP and PDF files have a preview. Download this file to open it.</Empty>
              )
            }
          </Loaded>
        )}
      </div>
    </li>
  );
}

function Preview({ file, name }: { file: Blob; name: string }) {
  const [isDamaged, setDamaged] = useState(false);
  const url = useMemo(() => URL.createObjectURL(file), [file]);
  useEffect(() => () => URL.revokeObjectURL(url), [url]);
  const title = `Preview of ${visible(name)}`;
  if (isDamaged) return <Empty>This image is damaged and cannot be shown.</Empty>;
  if (file.type !== "application/pdf") return <img class="preview" src={url} alt={title} onError={() => setDamaged(true)} />;
  // Without a viewer, a frame would start a download.
  if (!navigator.pdfViewerEnabled) return <Empty>This browser cannot show PDFs in a page. Download the file to open it.</Empty>;
  return <iframe class="preview" src={url} title={title} />;
}
