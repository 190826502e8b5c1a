// The view of src/pages/stack.rs.

export type View = { title: string };
