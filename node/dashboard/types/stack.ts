import type { Badge, Change, Charts, Fact, Later, Rows } from "./frame.ts";
import type { Link } from "./service.ts";
import type { Row } from "./services.ts";

export type Planned = {
  fate: "new" | "changed" | "removed";
  kind: string;
  name: string;
  effect: string;
  changes: Change[];
  warnings: string[];
  note: string;
};
export type Deployed = {
  number: number;
  action: string;
  summary: string;
  author: string;
  at: number;
  badge: Badge | null;
  reason: string;
  services: Planned[];
};
export type View = {
  name: string;
  badge: Badge;
  facts: Fact[];
  logs: string;
  deploy: string | null;
  can_stop: boolean;
  can_start: boolean;
  can_back_up: boolean;
  follow: string | null;
  problems: string[];
  services: Rows<Row>;
  load: Later<Charts>;
  objects: { id: string; links: Link[] }[];
  history: Later<Deployed[]>;
};
