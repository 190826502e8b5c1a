// The view of src/pages/deploy.rs.

export type View = { title: string };
