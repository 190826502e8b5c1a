import type { Later, Tone } from "./frame.ts";
import type { Planned } from "./stack.ts";

export type Source = {
  request: string;
  basis: string;
  compose: string[];
  files: [string, string][];
  variables: string;
};
export type View = { stacks: string[]; exists: boolean; source: Later<Source> | null };

// src/actions/stack/

export type Place = { file: string; line: number; column: number };
export type Remark = { tone: Tone; place: Place | null; text: string };
export type Details = {
  remarks: Remark[];
  newer: string;
  is_refused: boolean;
  entries: Planned[] | null;
  marks: { file: string; line: number; tone: Tone }[];
};
