// The view of src/pages/node.rs.

import type { Badge, Charts, Fact, Later, Rows, Text } from "./frame.ts";
import type { Gauge, Problem, Shape } from "./overview.ts";

export type Verb = "labels" | "promote" | "demote" | "remove" | "pause" | "drain" | "activate";
export type Row = {
  id: string;
  name: string;
  href: string;
  shape: Shape;
  state: Text;
  note: Text;
  image: string;
  logs: string;
  terminal: string | null;
};
export type Loss = { id: string; fate: Badge; detail: string };
export type View = {
  name: string;
  reference: string;
  state: Badge;
  facts: Fact[];
  actions: Verb[];
  problems: Problem[];
  load: Later<Charts>;
  resources: { gauge: Gauge; text: string }[];
  labels: { id: string; value: string }[];
  tasks: Rows<Row>;
  loss: Later<Loss[]> | null;
};
