//! Interns views as numbers. Most operations in a plan read their inputs through the same few views, and composing with
//! an identity view is free.

use std::collections::HashMap;

use crate::view::View;

/// The distinct views seen so far.
#[derive(Default)]
pub(super) struct Views {
    views: Vec<View>,
    numbers: HashMap<View, u32>,
}

impl Views {
    /// Interns a view.
    pub(super) fn number(&mut self, view: View) -> u32 {
        if let Some(number) = self.numbers.get(&view) {
            return *number;
        }
        let number = self.views.len() as u32;
        self.views.push(view.clone());
        self.numbers.insert(view, number);
        number
    }

    /// Interns the identity view of this shape.
    pub(super) fn whole(&mut self, shape: &[usize]) -> u32 {
        self.number(View::whole(shape))
    }

    /// The view with this number; `None` if it is the identity for the shape `base`.
    pub(super) fn get(&self, number: u32, base: &[usize]) -> Option<&View> {
        self.views.get(number as usize).filter(|view| !view.is_whole(base))
    }

    /// Composes `outer` with `inner`, whose base array has the shape `base`.
    pub(super) fn of(&mut self, outer: u32, inner: &View, base: &[usize]) -> u32 {
        match self.views.get(outer as usize) {
            Some(view) if !inner.is_whole(base) => self.number(view.of(inner)),
            _ => outer,
        }
    }

    /// Composes `outer` with the broadcast from `from` to `to`.
    pub(super) fn of_broadcast(&mut self, outer: u32, from: &[usize], to: &[usize]) -> u32 {
        if from == to {
            return outer;
        }
        View::broadcast(from, to).map_or(outer, |inner| self.of(outer, &inner, from))
    }

    /// True if the view broadcasts, so that it reads some elements several times.
    pub(super) fn repeats(&self, number: u32) -> bool {
        let Some(view) = self.views.get(number as usize) else { return false };
        let is_counted = |own: usize| view.axes.iter().any(|axis| axis.axis == Some(own as u8) && axis.step != 0);
        (0..view.shape.len()).any(|own| view.shape[own] > 1 && !is_counted(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn composing_with_an_identity_view_keeps_the_number() {
        let mut views = Views::default();
        let whole = views.whole(&[4, 5]);
        assert_eq!(views.of_broadcast(whole, &[4, 5], &[4, 5]), whole);
        assert_eq!(views.of(whole, &View::whole(&[4, 5]), &[4, 5]), whole);
        assert!(views.get(whole, &[4, 5]).is_none());
        let row = views.of_broadcast(whole, &[5], &[4, 5]);
        assert!(views.repeats(row) && !views.repeats(whole));
        assert_eq!(views.get(row, &[5]), View::broadcast(&[5], &[4, 5]).as_ref());
        let transposed = View::whole(&[5, 4]).permuted(&[1, 0]);
        let once = views.of(whole, &transposed, &[5, 4]);
        assert!(!views.repeats(once));
        assert_eq!(views.of(once, &View::whole(&[4, 5]).permuted(&[1, 0]), &[4, 5]), whole);
    }
}
