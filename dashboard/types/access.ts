// The view of src/pages/access.rs.

import type { Entry } from "./audit.ts";
import type { Badge, Fact, Icon, Later, Rows, Text } from "./frame.ts";

export type Holder = {
  id: string;
  kind: "user" | "oidc" | "group" | "token" | "";
  name: string;
  icon: Icon;
  note: Text;
  roles: { role: "admin" | "deployer" | "viewer"; scope: string }[];
  badge: Badge | null;
  activity: Text;
};
export type Session = { id: string; name: string; note: Text; is_own: boolean };
export type Allowances = {
  stack: string;
  rows: { title: string; text: Text }[];
  has_any: boolean;
  warnings: string[];
  locked: string[];
};
export type Lists = { holders: Rows<Holder>; sessions: Rows<Session>; stacks: string[]; allowances: Allowances | null };
export type View = { facts: Fact[]; is_admin: boolean; lists: Later<Lists>; recent: Later<Entry[]> };
