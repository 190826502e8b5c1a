import type { Tone } from "./frame.ts";
import type { Planned } from "./stack.ts";

export type View = { stacks: string[] };

// src/actions/stack/

export type Place = { file: string; line: number; column: number };
export type Remark = { tone: Tone; place: Place | null; text: string };
export type Details = {
  remarks: Remark[];
  entries: Planned[] | null;
  marks: { file: string; line: number; tone: Tone }[];
};
