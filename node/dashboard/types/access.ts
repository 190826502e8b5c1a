// The view of src/pages/access.rs.

import type { Entry } from "./audit.ts";
import type { Badge, Fact, Icon, Later, Rows, Text, Tone } from "./frame.ts";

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
/** src/pages/alerts.rs. `record` is null while alerts are off. */
export type Alerts = { state: Badge; target: Text; error: string; record: Later<AlertRecord> | null };
export type AlertRecord = { delivered: Text; open: Alert[]; more: number };
export type Alert = { id: string; tone: Tone; problem: string; note: Text };
export type View = {
  facts: Fact[];
  is_admin: boolean;
  has_password: boolean;
  lists: Later<Lists>;
  recent: Later<Entry[]>;
};
