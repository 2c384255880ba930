//! Finds the records of a fetch and their writers with one validation.

use super::{BadBlocks, Fetched, Outline, Part};
use crate::id::{GroupId, Offset};

impl Fetched {
    /// The results of [`outline`](Self::outline) and [`parts`](Self::parts).
    #[doc(hidden)]
    pub fn outlined_parts(
        &self,
        group: GroupId,
        from: Offset,
    ) -> Result<(Outline, Vec<Part>), BadBlocks> {
        let blocks = self.checked(group, from)?;
        Ok((Outline::of(&blocks), self.split(&blocks, from)))
    }
}
