//! Interns views as ids. Most operations in a plan read their inputs through the same few views, and composing with an
//! identity view is free.

use std::collections::HashMap;

use crate::view::View;

/// The distinct views seen so far.
#[derive(Default)]
pub(super) struct ViewInterner {
    views: Vec<View>,
    ids: HashMap<View, u32>,
}

impl ViewInterner {
    /// Interns a view.
    pub(super) fn intern(&mut self, view: View) -> u32 {
        if let Some(id) = self.ids.get(&view) {
            return *id;
        }
        let id = self.views.len() as u32;
        self.views.push(view.clone());
        self.ids.insert(view, id);
        id
    }

    /// Interns the identity view of this shape.
    pub(super) fn identity(&mut self, shape: &[usize]) -> u32 {
        self.intern(View::identity(shape))
    }

    /// The view with this id; `None` if it is the identity for the shape `base`.
    pub(super) fn get(&self, id: u32, base: &[usize]) -> Option<&View> {
        self.views.get(id as usize).filter(|view| !view.is_identity(base))
    }

    /// Composes `outer` with `inner`, whose base array has the shape `base`.
    pub(super) fn compose(&mut self, outer: u32, inner: &View, base: &[usize]) -> u32 {
        match self.views.get(outer as usize) {
            Some(view) if !inner.is_identity(base) => self.intern(view.compose(inner)),
            _ => outer,
        }
    }

    /// Composes `outer` with the broadcast from `from` to `to`.
    pub(super) fn compose_broadcast(&mut self, outer: u32, from: &[usize], to: &[usize]) -> u32 {
        if from == to {
            return outer;
        }
        View::broadcast(from, to).map_or(outer, |inner| self.compose(outer, &inner, from))
    }

    /// True if the view broadcasts, so that it reads some elements several times.
    pub(super) fn repeats(&self, id: u32) -> bool {
        let Some(view) = self.views.get(id as usize) else { return false };
        let drives_base_axis =
            |view_axis: usize| view.axes.iter().any(|axis| axis.axis == Some(view_axis as u8) && axis.step != 0);
        (0..view.shape.len()).any(|view_axis| view.shape[view_axis] > 1 && !drives_base_axis(view_axis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn composing_with_an_identity_view_keeps_the_id() {
        let mut views = ViewInterner::default();
        let identity = views.identity(&[4, 5]);
        assert_eq!(views.compose_broadcast(identity, &[4, 5], &[4, 5]), identity);
        assert_eq!(views.compose(identity, &View::identity(&[4, 5]), &[4, 5]), identity);
        assert!(views.get(identity, &[4, 5]).is_none());
        let row = views.compose_broadcast(identity, &[5], &[4, 5]);
        assert!(views.repeats(row) && !views.repeats(identity));
        assert_eq!(views.get(row, &[5]), View::broadcast(&[5], &[4, 5]).as_ref());
        let transposed = View::identity(&[5, 4]).permuted(&[1, 0]);
        let once = views.compose(identity, &transposed, &[5, 4]);
        assert!(!views.repeats(once));
        assert_eq!(views.compose(once, &View::identity(&[4, 5]).permuted(&[1, 0]), &[4, 5]), identity);
    }
}
