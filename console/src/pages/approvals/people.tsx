// The people of an organization. Everyone sees names; administrators add, import, change and invite people, and set their delegations.

import { address, get, patch, post } from "../../api/client";
import { unless } from "../../api/error";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { go, place } from "../../frame/place";
import { Action, Checkbox, Field, Form, Select, type Values } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Copyable, Folded, Heading, Link, State, Time } from "../../ui/values";
import { TenantChoice } from "../tenant";
import { type Actor, actorPage, everyone, rolesOf } from "./actor";
import { Delegation } from "./Delegation";
import { Passkeys } from "./Passkeys";
import { PeopleImport } from "./PeopleImport";

type Person = ApprovalSchema["Person"];
type Details = ApprovalSchema["PersonDetails"];

const PAGE = 50;

const detailsOf = (person: Person) => ("login" in person ? person : undefined);
const statusOf = ({ isActive }: Person) => <State is={isActive ? "active" : "deactivated"} />;
/** Only the node knows an API key's permissions, so keys are offered the forms too. */
const mayManage = ({ me }: Actor) => me?.roles.includes("ADMIN") ?? true;

function managerOf(person: Details | undefined, active: Person[]): string | undefined {
  return person?.managerId ? (active.find(({ id }) => id === person.managerId)?.name ?? "A deactivated person") : undefined;
}

function profileOf({ name = "", email, roles, managerId, department }: Values) {
  return { name, email: email ?? null, roles: rolesOf(roles), managerId: managerId ?? null, department: department ?? null };
}

export const people = actorPage({
  title: "People",
  load: async (who, { parameters: { cursor } }) => {
    const [list, active] = await Promise.all([get("approvals/users", { cursor, limit: PAGE }, who), everyone(who)]);
    return { list, active };
  },
  View({ data: { who, list, active }, parameters }) {
    const add = async (values: Values) => {
      const { data } = await post("approvals/users", {}, { login: values.login ?? "", ...profileOf(values) }, who);
      go("profile", { ...who.kept, id: data.id });
    };
    return (
      <>
        <Heading text="People" />
        <TenantChoice tenants={who.tenants} />
        <Table
          caption="People"
          rows={list.data}
          keyOf={({ id }) => id}
          empty="The organization has no people yet."
          columns={{
            Name: ({ id, name }) => (
              <Link to="profile" with={{ ...who.kept, id }}>
                {name}
              </Link>
            ),
            Status: statusOf,
            ...(mayManage(who) && {
              Email: (one: Person) => detailsOf(one)?.email,
              Roles: (one: Person) => detailsOf(one)?.roles.join(", "),
              Department: (one: Person) => detailsOf(one)?.department,
              Manager: (one: Person) => managerOf(detailsOf(one), active),
            }),
          }}
        />
        <Pages to="people" parameters={{ ...parameters, ...who.kept }} next={list.next} />
        {mayManage(who) && (
          <Folded summary="Add a person">
            <Form stacked actions={{ Add: add }}>
              <Field label="Login" name="login" required maxLength={200} />
              <ProfileInputs active={active} />
            </Form>
          </Folded>
        )}
        {mayManage(who) && (
          <Folded summary="Import CSV">
            <PeopleImport who={who} />
          </Folded>
        )}
        <CommandLine command="bowline people list" url={address("approvals/users")} headers={who.headers} />
      </>
    );
  },
});

export const profile = actorPage({
  title: "Person",
  load: async (who, { parameters: { id = who.me?.id } }) => {
    const [{ data }, active, passkeys] = await Promise.all([
      get("approvals/users/{id}", { id }, who),
      everyone(who),
      id !== who.me?.id && mayManage(who) ? unless([403], get("approvals/users/{id}/passkeys", { id }, who)) : undefined,
    ]);
    return { person: data, active, theirPasskeys: passkeys?.data };
  },
  View({ data: { who, person, active, ownPasskeys, theirPasskeys } }) {
    const passkeys = person.id === who.me?.id ? ownPasskeys : theirPasskeys;
    const details = detailsOf(person);
    return (
      <>
        <Heading text={person.name}>{statusOf(person)}</Heading>
        {details && (
          <>
            <Facts
              of={{
                Login: details.login,
                Email: details.email,
                Roles: details.roles.join(", "),
                Department: details.department,
                Manager: managerOf(details, active),
              }}
            />
            {mayManage(who) && <Management who={who} person={details} active={active} />}
            {passkeys && <Passkeys who={who} person={details} list={passkeys} mayReset={mayManage(who)} />}
            <h2>Delegation</h2>
            <Delegation who={who} person={person} />
          </>
        )}
        <CommandLine
          command="bowline people list"
          url={address("approvals/users/{id}", { id: person.id })}
          headers={who.headers}
        />
      </>
    );
  },
});

function Management({ who, person, active }: { who: Actor; person: Details; active: Person[] }) {
  const { id } = person;
  const change = async (values: Values) => {
    const changes = Object.entries({ ...profileOf(values), isActive: values.isActive === "on" }).filter(
      ([name, value]) => JSON.stringify(value) !== JSON.stringify(person[name as keyof Details] ?? null),
    );
    if (changes.length > 0)
      await patch("approvals/users/{id}", { id }, { ...Object.fromEntries(changes), version: person.version }, who).then(reload);
  };
  const invite = async () => {
    const { invitation, until } = (await post("approvals/users/{id}/invite", { id }, undefined, who)).data;
    const link = (page: string) => <Copyable text={new URL(place(page, { invitation }), location.href).href} />;
    return (
      <>
        <p>
          The invitation works once, until <Time at={until} />. To choose a password:
        </p>
        {link("accept")}
        <p>Or, to sign in through the OpenID provider:</p>
        {link("person")}
      </>
    );
  };
  return (
    <>
      <Folded summary="Edit this person">
        <Form key={JSON.stringify(person)} stacked actions={{ Save: change }}>
          <ProfileInputs person={person} active={active} />
          <Checkbox label="May sign in and act" name="isActive" checked={person.isActive} />
        </Form>
      </Folded>
      {person.isActive && (
        <div class="actions">
          <Action text="Create an invitation" run={invite} />
        </div>
      )}
    </>
  );
}

function ProfileInputs({ person, active }: { person?: Details; active: Person[] }) {
  const managers = new Map([
    ["", "none"],
    ...active.filter(({ id }) => id !== person?.id).map(({ id, name }) => [id, name] as const),
  ]);
  managers.set(person?.managerId ?? "", managerOf(person, active) ?? "none");
  const departments = [...new Set(active.flatMap((one) => detailsOf(one)?.department ?? []))];
  return (
    <>
      <Field label="Name" name="name" value={person?.name} required maxLength={200} />
      <Field label="Email address for notifications" name="email" type="email" value={person?.email} />
      <Field label="Roles, separated by commas" name="roles" value={person?.roles.join(", ")} />
      <Field label="Department" name="department" value={person?.department} suggestions={departments} maxLength={200} />
      <Select label="Manager" name="managerId" options={[...managers]} value={person?.managerId} />
    </>
  );
}
