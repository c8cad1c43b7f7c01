// Check it yourself: files are read and verified in this browser, and sent nowhere. A stream can be exported and checked in one go.

import { useRef, useState } from "preact/hooks";
import { address, getBytes, session } from "../api/client";
import { streamOf } from "../api/streams";
import { page } from "../frame/page";
import { save } from "../ui/browser";
import { useCheck } from "../ui/Check";
import { some } from "../ui/format";
import { Action, DropZone, TextArea, valuesOf } from "../ui/forms";
import { CommandLine, Heading, Id } from "../ui/values";
import { checkFiles, loadVerifier } from "../verify/evidence";
import { hashesOf, passkeysOf, pin, pinnedKeys, trustedWith, withSuccessors } from "../verify/pins";

export const check = page({
  title: "Verify files",
  load: async () => {
    loadVerifier();
    return pinnedKeys().join("\n");
  },
  View({ data: remembered, parameters, signal }) {
    const form = useRef<HTMLFormElement>(null);
    const [files, setFiles] = useState<File[]>([]);
    const { start, report } = useCheck();
    const given = () => valuesOf(form.current as HTMLFormElement);
    const verify = (chosen: File[]) => {
      setFiles(chosen);
      return start(async (progress) => {
        const { keys, roots, passkeys, organization = "", witnesses = "" } = given();
        const [policy, tenant_id] = [await trustedWith({ signal }, hashesOf(keys), hashesOf(roots)), organization.trim()];
        const required = { ...(tenant_id && { tenant_id }), ...(witnesses.trim() && { witness_policy: witnesses }) };
        return checkFiles(chosen, { ...policy, ...required, ...passkeysOf(passkeys) }, progress);
      });
    };
    const remember = () => {
      const keys = hashesOf(given().keys);
      pin(keys);
      if (keys.length === 0) return "Saved keys and checkpoints were cleared.";
      return `This browser remembers ${some(keys.length, "key", "keys")} and will save the last verified commitment of each stream.`;
    };
    const follow = async () => {
      const keys = hashesOf(given().keys);
      const followed = await withSuccessors({ signal }, keys);
      const added = followed.length - new Set(keys).size;
      if (added === 0) return "The node lists no successor of these keys.";
      const field = form.current?.elements.namedItem("keys");
      if (field instanceof HTMLTextAreaElement) field.value = followed.join("\n");
      return `Added ${some(added, "signed successor", "signed successors")}. If a key has leaked, get its successor from the operator instead.`;
    };
    const stream = parameters.store_id === undefined ? undefined : streamOf(parameters);
    const name = `${parameters.store_id}.bowline.ndjson`;
    const exported = async () => new File([await getBytes("ves/export", streamOf(parameters), { signal })], name);
    return (
      <>
        <Heading text="Verify files" />
        <p>
          Find out whether a file from a Bowline node is genuine and unchanged: a story's proof bundle, the proof of an approval
          or of a contract's storage, the export of a stream, or an event together with its receipt or proof. Your browser checks
          it, and uploads nothing.
        </p>
        <div class="columns">
          <div>
            <DropZone text="Drop files here, or choose them" onFiles={verify} />
            {stream && session.isOpen && (
              <div class="actions">
                <span>
                  Store <Id of={stream.store_id} />
                </span>
                <Action text="Export and verify" run={async () => verify([await exported()])} />
                <Action text="Download export" run={async () => save(await exported(), name)} />
              </div>
            )}
            <form ref={form} class="fields">
              <TextArea
                label="Trusted sequencer public keys"
                name="keys"
                rows={2}
                value={remembered}
                hint="The sequencer is the node that numbers and signs events. Get its key (64 hex digits) from its operator, not from the file. Without a key, a file that was forged as a whole is not detected."
              />
              <TextArea
                label="Expected organization ID (optional)"
                name="organization"
                rows={1}
                hint="One sequencer key signs for every organization on a node."
              />
              <TextArea
                label="Trusted roots (optional)"
                name="roots"
                rows={2}
                hint="A root is one hash over many events, and shows that history was not rewritten since. Take it from an anchor on a chain or a commitment that you kept; for a contract's storage, take a block's state root."
              />
              <TextArea
                label="Approvers' passkeys (optional)"
                name="passkeys"
                rows={2}
                hint="One NAME=FINGERPRINT per line, from the approvers themselves. Every decision must then be signed with a passkey of its person."
              />
              <TextArea
                label="Witness policy (optional)"
                name="witnesses"
                rows={2}
                hint="The text of a policy file, which names a log and the witnesses that you trust. Files without their cosignatures then fail."
              />
            </form>
            <div class="actions">
              {files.length > 0 && <Action text="Verify again" run={() => verify(files)} />}
              <Action text="Remember these keys" run={remember} />
              <Action text="Follow key rotations" run={follow} />
            </div>
          </div>
          <div>{report}</div>
        </div>
        <p class="quiet">
          This page comes from the node. If you do not trust the node, check the same files with <code>bowline verify</code> on
          another machine.
        </p>
        <CommandLine
          command="bowline verify export FILE --sequencer-key HEX"
          url={stream ? address("ves/export", stream) : address("sequencer/keys")}
        />
      </>
    );
  },
});
