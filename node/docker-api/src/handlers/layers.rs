//! Computes how much of the disk images share.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_client::reference;
use rswarm_types::sort::CollectExt;
use tonic::Code;

use crate::answer::ApiError;
use crate::server::Engine;

/// The layers of all images of this node: the size of each layer by its digest, by the image's id.
pub struct Layers(BTreeMap<String, BTreeMap<String, u64>>);

impl Layers {
    pub async fn read(engine: &Engine, images: &[pb::Image]) -> Result<Self, ApiError> {
        let mut all = BTreeMap::new();
        for image in images {
            let asked = engine.daemon.node(reference(&image.id), |mut c, r| async move { c.inspect_image(r).await });
            let layers = match asked.await {
                // The image was removed in the meantime.
                Err(status) if status.code() == Code::NotFound => continue,
                details => details?.layers,
            };
            all.insert(image.id.clone(), layers.into_iter().map(|layer| (layer.digest, layer.size)).collect());
        }
        Ok(Self(all))
    }

    /// Returns the size of an image's layers that other images have too, in bytes.
    pub fn shared(&self, image: &str) -> u64 {
        let is_shared = |digest: &String| self.0.iter().any(|(id, other)| id != image && other.contains_key(digest));
        self.0.get(image).into_iter().flatten().filter(|(digest, _)| is_shared(digest)).map(|(_, size)| size).sum()
    }

    /// Returns the size of all layers in bytes. A shared layer counts once.
    pub fn total(&self) -> u64 {
        self.0.values().flatten().collect_tree::<BTreeMap<_, _>>().into_values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_of_several_images_is_shared_and_counts_once() {
        let image = |id: &str, layers: &[(&str, u64)]| {
            (id.to_owned(), layers.iter().map(|(digest, size)| ((*digest).to_owned(), *size)).collect())
        };
        let all = [image("base", &[("a", 100)]), image("app", &[("a", 100), ("b", 20)]), image("other", &[("c", 3)])];
        let layers = Layers(all.into());
        assert_eq!(["base", "app", "other", "gone"].map(|id| layers.shared(id)), [100, 100, 0, 0]);
        assert_eq!(layers.total(), 123);
    }
}
