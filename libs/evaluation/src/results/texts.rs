//! A list of strings in one allocation.

use std::ops::Range;

/// A list of strings, at four bytes each plus their text. The limits on results keep the text of
/// all files together below 4 GiB.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Texts {
    text: String,
    /// The offset in `text` at which each string ends.
    ends: Vec<u32>,
}

impl Texts {
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    #[inline(always)]
    pub(crate) fn get(&self, index: usize) -> &str {
        &self.text[self.range(index)]
    }

    /// Like [`Texts::get`], but does not touch the text to check its character boundaries.
    #[inline(always)]
    pub(crate) fn bytes(&self, index: usize) -> &[u8] {
        &self.text.as_bytes()[self.range(index)]
    }

    #[inline(always)]
    fn range(&self, index: usize) -> Range<usize> {
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        start as usize..self.ends[index] as usize
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &str> + Clone {
        (0..self.len()).map(|index| self.get(index))
    }

    #[inline]
    pub(crate) fn push(&mut self, text: &str) {
        self.text.push_str(text);
        self.ends.push(self.text.len() as u32);
    }

    /// Returns the strings that `other` lacks. Both lists must be sorted.
    pub(crate) fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let mut others = other.iter().peekable();
        self.iter().filter(move |text| {
            while others.next_if(|other| other < text).is_some() {}
            others.peek() != Some(text)
        })
    }
}

impl<'a> FromIterator<&'a str> for Texts {
    fn from_iter<I: IntoIterator<Item = &'a str>>(texts: I) -> Self {
        let mut list = Self::default();
        texts.into_iter().for_each(|text| list.push(text));
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_lists_the_strings_of_only_the_first_list() {
        let first = Texts::from_iter(["", "a", "c", "d", "z"]);
        let second = Texts::from_iter(["a", "b", "d"]);
        assert!(first.difference(&second).eq(["", "c", "z"]));
        assert!(second.difference(&first).eq(["b"]));
    }
}
