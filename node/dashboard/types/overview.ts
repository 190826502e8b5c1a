// The views of src/pages/overview.rs, src/pages/problems.rs and src/pages/map.rs.

import type { Row as Domain } from "./domains.ts";
import type { Badge, Charts, Fact, Icon, Later, Series, Text, Tone } from "./frame.ts";

export type Problem = {
  id: string;
  tone: Tone;
  icon: Icon;
  title: string;
  cause: Text;
  advice: string;
  command: string;
  link: string;
  href: string;
};

export type Shape = "running" | "starting" | "waiting" | "failed";
export type Gauge = { label: string; percent: number | null; reserved: number; tone: Tone };
export type Head = {
  name: string;
  reference: string;
  href: string;
  address: string;
  role: Badge;
  state: Badge;
  gauges: Gauge[];
  action: "drain" | "activate" | "";
};
export type Chip = { id: string; label: string; name: string; href: string; shape: Shape; is_dimmed: boolean };
export type Stack = { id: string; series: Series; tasks: Chip[] };
export type Card = { id: string; node: Head; stacks: Stack[] };
export type Comb = { id: string; name: string; href: string; note: string; tone: Tone; cells: string };
export type ClusterMap = {
  is_large: boolean;
  stacks: Stack[];
  cards: Card[];
  combs: Comb[];
  unplaced: Chip[];
  more_unplaced: number;
};

export type Change = { id: string; icon: Icon; text: Text; fields: string; at: number; href: string };
export type View = {
  title: string;
  facts: Fact[];
  can_examine: boolean;
  can_deploy: boolean;
  has_services: boolean;
  problems: Problem[];
  more_problems: number;
  unchecked: string[];
  load: Later<Charts>;
  map: ClusterMap;
  changes: Later<Change[]>;
  domains: Domain[];
  domains_total: number;
  served_by: string;
};
