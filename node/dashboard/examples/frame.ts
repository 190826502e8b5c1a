// Written by `cargo test -p rswarm-dashboard`.
import type { Frame } from "../types/frame.ts";

export default [
  {
    "caller": "ops",
    "can_deploy": true,
    "cluster": "production",
    "is_admin": true,
    "no_leader": "",
    "nodes": 6,
    "problems": 3,
    "problems_tone": "fault",
    "role": "admin of the cluster",
    "services": 14,
    "version": "1.0.0",
  },
] satisfies Frame[];
