// Written by `cargo test -p rswarm-dashboard`.
import type { View } from "../types/deploy.ts";

export default [
  {
    "exists": false,
    "source": null,
    "stacks": ["blog","mail","monitor","search","shop"],
  },
] satisfies View[];
