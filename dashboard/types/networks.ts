// The view of src/pages/networks.rs.

export type View = { title: string };
