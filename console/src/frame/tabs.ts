// Which tabs the header shows. The node enforces permissions; this only hides pages that a person has no use for.

import { person } from "../api/client";
import { signedInPerson } from "../pages/approvals/actor";
import { type Entry, mayOpen, targetOf } from "./menu";
import type { Parameters } from "./place";

export interface Tab {
  text: string;
  target: string;
  isCurrent: boolean;
}

/** Pages that a person sees only with one of these roles. */
const ROLES: Record<string, string[]> = {
  workflows: ["ADMIN", "AUDITOR"],
  people: ["ADMIN", "AUDITOR"],
  trail: ["ADMIN", "AUDITOR"],
};

function mayUse(name: string): boolean {
  const roles = person.isOpen ? ROLES[name] : undefined;
  return mayOpen(name) && (roles?.some((role) => signedInPerson.value?.roles.includes(role)) ?? true);
}

/** The tabs for a section's entries while the page `name` is shown. A person also gets one for their own profile. */
export function tabsOf(entries: Entry[], name: string, { id }: Parameters): Tab[] {
  const hasProfile = person.isOpen && entries.some(({ pages }) => "profile" in pages);
  const isOwnProfile = hasProfile && name === "profile" && (id === undefined || id === signedInPerson.value?.id);
  const tabs = entries
    .map((entry) => ({ text: entry.text, target: targetOf(entry), isCurrent: !isOwnProfile && Object.hasOwn(entry.pages, name) }))
    .filter(({ target }) => mayUse(target));
  return hasProfile ? [...tabs, { text: "My profile", target: "profile", isCurrent: isOwnProfile }] : tabs;
}
