//! Vectored writes of data held in several buffers.

use std::io::{self, IoSlice, Write};

use bytes::Bytes;

/// Maximum slices per system call. The kernel's limit is 1,024.
const SLICES_MAX: usize = 512;
/// Maximum bytes per system call. Larger writes make the kernel allocate large contiguous ranges,
/// which a virtual machine may have returned to its host; faulting them back in costs five times as
/// much as the copy.
pub(crate) const WRITE_BYTES_MAX: usize = 1 << 20;

/// Writes all of `data`, in order, with few system calls.
pub(crate) fn write_slices(out: &mut impl Write, data: &[Bytes]) -> io::Result<()> {
    let mut rest = data;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |part: &&Bytes| {
            bytes += part.len();
            bytes <= WRITE_BYTES_MAX
        };
        let count = rest.iter().take(SLICES_MAX).take_while(fits).count().max(1);
        let (batch, tail) = rest.split_at(count);
        rest = tail;

        let mut slices: Vec<IoSlice<'_>> = batch.iter().map(|part| IoSlice::new(part)).collect();
        let mut unwritten = &mut slices[..];
        IoSlice::advance_slices(&mut unwritten, 0);
        while !unwritten.is_empty() {
            match out.write_vectored(unwritten) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => IoSlice::advance_slices(&mut unwritten, count),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::noise;

    /// A writer that accepts a few bytes at a time and sometimes returns `Interrupted`.
    struct SlowWriter(Vec<u8>, usize);

    impl Write for SlowWriter {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            self.1 += 1;
            if self.1.is_multiple_of(5) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let len = data.len().min(self.1 % 37 + 1);
            self.0.extend_from_slice(&data[..len]);
            Ok(len)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn vectored_write_completes_despite_short_writes() {
        for sizes in [vec![], vec![0], vec![0, 1, 0, 300, 7], vec![3; 1_200]] {
            let data: Vec<Bytes> =
                sizes.iter().enumerate().map(|(n, &len)| noise(n as u64, len).into()).collect();
            let mut out = SlowWriter(Vec::new(), 0);
            write_slices(&mut out, &data).expect("it is written");
            assert_eq!(out.0, data.concat());
        }
        let full = write_slices(&mut [0; 2].as_mut_slice(), &[Bytes::from_static(b"abc")]);
        assert_eq!(full.expect_err("no room").kind(), io::ErrorKind::WriteZero);
    }
}
