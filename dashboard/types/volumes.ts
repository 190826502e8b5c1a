// The view of src/pages/volumes.rs.

export type View = { title: string };
