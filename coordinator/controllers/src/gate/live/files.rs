//! Chooses the files that a job reads, so that its work is bounded however many there are.

use runyard_blobs::FileEntry;

use crate::gate::job::JobFile;

/// The most that a look reads of a captured dataset.
pub(super) const TRAFFIC_BUDGET: Budget = Budget { files: 512, bytes: 256 << 20 };
/// The most that is read of a model's training data.
pub(super) const TRAINING_BUDGET: Budget = Budget { files: 1000, bytes: 1 << 30 };

#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    pub(super) files: usize,
    pub(super) bytes: u64,
}

impl Budget {
    /// Takes the files at the indexes in `order` while they fit. They keep their order in `files`.
    pub(super) fn take(
        mut self,
        files: Vec<JobFile>,
        order: impl Iterator<Item = usize>,
    ) -> Vec<JobFile> {
        let mut is_taken = vec![false; files.len()];
        for index in order {
            if !is_taken[index] && self.files > 0 && files[index].size <= self.bytes {
                is_taken[index] = true;
                self.files -= 1;
                self.bytes -= files[index].size;
            }
        }
        files.into_iter().zip(is_taken).filter_map(|(file, taken)| taken.then_some(file)).collect()
    }
}

/// Returns the numbers below `count` in an order of which every start is spread evenly over them.
pub(super) fn spread(count: usize) -> impl Iterator<Item = usize> {
    let range = count.next_power_of_two().max(2);
    let reversed = move |number: usize| number.reverse_bits() >> (usize::BITS - range.ilog2());
    (0..range).map(reversed).filter(move |index| *index < count)
}

pub(super) fn job_file(file: &FileEntry) -> JobFile {
    JobFile { name: file.path.as_str().to_owned(), size: file.size, content: Some(file.chunks) }
}

/// Returns the files for live quality, newest first. `files` pairs each with the time of its last
/// row. If they exceed the budget, three groups share it: the newest files, the files around the
/// newest label (which may be weeks old), and the rest, for the series.
pub(super) fn choose_traffic(
    mut files: Vec<(u64, JobFile)>,
    labelled_until_ms: u64,
    budget: Budget,
) -> Vec<JobFile> {
    files.sort_by_key(|(end, _)| std::cmp::Reverse(*end));
    let newest_labelled = files.partition_point(|(end, _)| *end > labelled_until_ms);
    let mut near_labels: Vec<usize> = (0..files.len()).collect();
    near_labels.sort_by_key(|index| index.abs_diff(newest_labelled));

    let orders = near_labels.into_iter().zip(spread(files.len())).enumerate();
    let order = orders.flat_map(|(newest, (near_label, any))| [newest, near_label, any]);
    budget.take(files.into_iter().map(|(_, file)| file).collect(), order)
}
