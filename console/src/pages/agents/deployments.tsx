// Deploying agents: a module is dropped, named and put on the node, as a new agent or as the next version of one.

import { useState } from "preact/hooks";
import { address, get, post, put } from "../../api/client";
import { verbatim } from "../../api/json";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { pause } from "../../live";
import { bytes } from "../../ui/format";
import { Action, confirmed, DropZone, Field, Form, Select, type Tell, TextArea, type Values } from "../../ui/forms";
import { Table } from "../../ui/lists";
import { CommandLine, Heading, Link, Sentence, State, Time } from "../../ui/values";
import { OwnerField, ownerOf, WithOwners } from "./owner";

const [LISTED, AGENTS_MAX] = [50, 100];
/** How often, and how long, a deployment is watched by the button that began it. */
const [ASKED_EVERY_MS, WATCHED_MS_MAX] = [500, 60_000];
/** Each WASM module begins with these bytes. */
const MAGIC = "\0asm";
/** How a next version takes over: for people, and for the API. */
const STRATEGIES: Record<string, Schema["AgentDeploymentStrategy"]> = {
  "Rolling: one instance at a time": "rolling",
  "Immediate: all instances at once": "immediate",
  "Blue-green: test on mirrored messages first": "blue_green",
  "Canary: 5%, 25% and 50%, 5 minutes each": {
    canary: { stages: [5, 25, 50].map((percent) => ({ percent, secs: 300 })) },
  },
  "Shadow: only mirror messages for 5 minutes": { shadow: { secs: 300 } },
};

interface Dropped {
  module: File;
  manifest: string;
}

/** The place where a module is dropped: the next version of an agent, or without one an agent that a person names. */
export function Deployment({ agentId }: { agentId?: string }) {
  const [dropped, setDropped] = useState<(Dropped & { key: number }) | "no module" | undefined>(undefined);
  const take = async (files: File[]) => {
    const manifest = files.find((file) => file.name.endsWith(".json"));
    const module = files.find((file) => file !== manifest);
    const isModule = module && (await module.slice(0, MAGIC.length).text()) === MAGIC;
    setDropped(isModule ? { module, manifest: (await manifest?.text()) ?? "", key: Math.random() } : "no module");
  };
  return (
    <>
      <DropZone
        text="Drop a .wasm module here, or choose one. You can include its manifest.json."
        accept=".wasm,.json"
        onFiles={take}
      />
      {dropped === "no module" && (
        <p class="problem" role="alert">
          This file is not a WebAssembly module.
        </p>
      )}
      {typeof dropped === "object" && (
        <WithOwners key={dropped.key}>{(owners) => <Wish dropped={dropped} agentId={agentId} owners={owners} />}</WithOwners>
      )}
    </>
  );
}

/** The form for what a module does not say. */
function Wish({ dropped: { module, manifest }, agentId, owners }: { dropped: Dropped; agentId?: string; owners?: string[] }) {
  const name = module.name
    .replace(/\.wasm$/, "")
    .replace(/[^A-Za-z0-9._-]+/g, "-")
    .replace(/^[^A-Za-z0-9]+/, "")
    .slice(0, 64);
  const deploy = async (values: Values, tell: Tell) => {
    tell("Uploading the module…");
    const written = values.manifest === undefined ? undefined : (verbatim(values.manifest) as Schema["AgentManifest"]);
    const body = {
      manifest: written,
      strategy: STRATEGIES[values.strategy ?? ""],
      signature: values.signature,
      module: await base64(module),
    };
    let now = await (agentId
      ? put("agents/{agent_id}", { agent_id: agentId }, body)
      : post("agents", {}, { ...body, name: values.name ?? "" }, ownerOf(values)));
    for (const ends = Date.now() + WATCHED_MS_MAX; ["validating", "running"].includes(now.state) && Date.now() < ends; ) {
      tell(<Progress {...now} />);
      await pause(ASKED_EVERY_MS);
      now = await get("agent-deployments/{deployment_id}", { deployment_id: now.deployment_id });
    }
    await reload();
    return (
      <>
        <Link to="agent" with={{ id: now.agent_id }}>
          {now.agent} version {now.version}
        </Link>{" "}
        <Progress {...now} />
      </>
    );
  };
  return (
    <>
      <p>
        <strong>{module.name}</strong> {bytes(module.size)}
      </p>
      <Form actions={{ Deploy: deploy }}>
        {!agentId && (
          <>
            <Field label="Name" name="name" value={name} required maxLength={64} pattern="[A-Za-z0-9][A-Za-z0-9._\-]*" />
            <OwnerField owners={owners} />
          </>
        )}
        <Select label="Update strategy" name="strategy" options={Object.keys(STRATEGIES)} />
        <Field label="Deployer signature" name="signature" pattern="[0-9a-fA-F]{128}" placeholder="if required" />
        <TextArea
          label="Manifest (JSON; leave empty for the current manifest or the defaults)"
          name="manifest"
          value={manifest}
        />
      </Form>
    </>
  );
}

function Progress({ state, percent, problem }: Schema["AgentDeployment"]) {
  return (
    <>
      <State is={state} />
      {state === "running" && percent > 0 && ` with ${percent} % of the conversations`} <Sentence text={problem} />
    </>
  );
}

function base64(file: File): Promise<string> {
  return new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(String(reader.result).replace(/^.*,/, ""));
    reader.onerror = () => reject(reader.error);
    reader.readAsDataURL(file);
  });
}

/** The node refuses to take back a first version, and one that no longer runs. For an agent that is not listed it decides itself. */
function hasWayBack({ agent_id, state, version }: Schema["AgentDeployment"], agents: Schema["Agent"][]): boolean {
  if (state !== "completed") return !["rolled_back", "failed"].includes(state);
  return version > 1 && !agents.some((one) => one.agent_id === agent_id && one.version !== version);
}

async function takeBack({ deployment_id, agent, version }: Schema["AgentDeployment"]) {
  if (
    !(await confirmed(
      `Roll back version ${version} of ${agent}?`,
      "Restores the previous version. Messages stay queued.",
      "Roll back",
    ))
  )
    return;
  await post("agent-deployments/{deployment_id}/rollback", { deployment_id });
  await reload();
}

export const deployments = page({
  title: "Deployments",
  everySecs: 3,
  async load(visit) {
    const [list, agents] = await Promise.all([
      get("agent-deployments", { limit: LISTED }, visit),
      get("agents", { limit: AGENTS_MAX }, visit),
    ]);
    return { list: list.data, agents: agents.data };
  },
  View: ({ data: { list, agents } }) => (
    <>
      <Heading text="Deployments" />
      <Table
        caption="Deployments, newest first"
        rows={list}
        keyOf={(one) => one.deployment_id}
        empty="No deployments yet."
        columns={{
          Agent: (one) => (
            <Link to="agent" with={{ id: one.agent_id }}>
              {one.agent}
            </Link>
          ),
          Version: (one) => one.version,
          State: (one) => <Progress {...one} />,
          Strategy: (one) => one.strategy,
          Started: (one) => <Time at={one.began_at} />,
          Ended: (one) => <Time at={one.ended_at} />,
          By: (one) => one.by,
          Actions: (one) => (hasWayBack(one, agents) ? <Action text="Roll back…" run={() => takeBack(one)} /> : "none"),
        }}
      />
      <CommandLine command="bowline agent deployments" url={address("agent-deployments")} />
    </>
  ),
});
