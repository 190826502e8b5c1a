import type { Badge, Fact, Later, Rows } from "./frame.ts";

export type Row = { id: string; name: string; note: string; badge: Badge; is_in_use: boolean; detail: string };
export type Login = { id: string; registry: string; user: string; stacks: string };
export type View = { node: string; nodes: string[]; facts: Fact[]; rows: Later<Rows<Row>>; logins: Rows<Login> };
