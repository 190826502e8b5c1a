// The view of src/pages/nodes.rs.

export type View = { title: string };
