import type { Badge, Fact, Rows, Tone } from "./frame.ts";

export type Cell = { shape: "running" | "starting" | "waiting" | "failed"; tone: Tone };
export type Stack = { id: string; href: string; badge: Badge; note: string };
export type Row = {
  id: string;
  href: string;
  logs: string;
  image: string;
  badge: Badge;
  problem: string;
  cells: Cell[];
  replicas: string;
  reach: string;
  errors: string;
  cpus: string;
  memory: string;
};
export type View = {
  facts: Fact[];
  stacks: Rows<Stack>;
  services: Rows<Row>;
  has_services: boolean;
  can_deploy: boolean;
};
