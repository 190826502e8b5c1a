// The view of src/pages/volume.rs.

export type View = { title: string };
