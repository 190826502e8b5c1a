// The view of src/pages/node.rs.

export type View = { title: string };
