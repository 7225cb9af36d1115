//! Tests which files a job reads, and which rows it replaces.
//! The capture controller's tests cover what else it writes.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use runyard_blobs::Chunk;
use runyard_capture::record::{Rating, Record, RequestRecord, RowFingerprint, append_record};
use runyard_capture::{
    Coverage, RemainingRows, Replacement, Schema, TableFile, file_span, indexed_file, read_rows,
};
use runyard_proto::v1::RowLabel;
use runyard_tables::FileKind;
use runyard_types::{
    ByteSize, CaptureSettings, Digest, DurationMs, FileSettings, LabelSettings, TimestampMs,
};
use tonic::{Code, Status};

use crate::stored_files::StoredFiles;
use crate::{CaptureJob, ChunkStore, Segment, StoredLabels, next_version};

/// The data of each chunk, or the code with which reading it fails.
#[derive(Default)]
struct MemoryStore(RefCell<BTreeMap<Digest, Result<Bytes, Code>>>);

impl ChunkStore for MemoryStore {
    fn get(&self, ids: &[Digest]) -> Result<Vec<Bytes>, Status> {
        let chunks = self.0.borrow();
        ids.iter().map(|id| chunks[id].clone().map_err(|code| Status::new(code, "fault"))).collect()
    }

    fn put(&self, chunks: Vec<Chunk>) -> Result<(), Status> {
        self.0.borrow_mut().extend(chunks.into_iter().map(|chunk| (chunk.id, Ok(chunk.data))));
        Ok(())
    }
}

struct Dataset {
    store: MemoryStore,
    job: CaptureJob,
}

impl Dataset {
    /// Makes three files. File N has the request `rN` of the customer N, at the time N.
    fn new(key: Option<&str>) -> Self {
        let mut settings = CaptureSettings::new("traffic".parse().unwrap());
        settings.key = key.map(str::to_owned);
        let job = CaptureJob {
            settings,
            now: TimestampMs(10),
            expired_before: TimestampMs(0),
            base: None,
            segments: Vec::new(),
            waiting_labels: None,
            table: None,
            gives_up: false,
            replaces: false,
        };

        let mut dataset = Self { store: MemoryStore::default(), job };
        for number in 1..=3 {
            dataset.add_segment(number);
            dataset.run().unwrap();
        }
        dataset
    }

    fn add_segment(&mut self, number: u64) -> Digest {
        self.add_row(number, None)
    }

    fn add_row(&mut self, number: u64, fingerprint: Option<RowFingerprint>) -> Digest {
        let request = RequestRecord {
            fingerprint,
            request_id: format!("r{number}"),
            time: TimestampMs(number),
            request: format!(r#"{{"customer":{number}}}"#),
            ..Default::default()
        };
        self.add_record(&Record::Request(request))
    }

    fn add_record(&mut self, record: &Record) -> Digest {
        let mut bytes = Vec::new();
        append_record(&mut bytes, record);

        let blob = Digest::of(&bytes);
        self.store.0.borrow_mut().insert(blob, Ok(bytes.into()));
        self.job.segments.push(Segment { blob: Some(blob), records: 1 });
        blob
    }

    /// Returns the number of new labels.
    fn run(&mut self) -> Result<u64, Code> {
        let outcome = next_version(&self.store, &self.job).map_err(|status| status.code())?;
        self.job.base = outcome.version.or(self.job.base);
        self.job.segments.clear();
        Ok(outcome.new_labels)
    }

    fn label(&mut self, key: Option<&str>, id: &str) -> Result<u64, Code> {
        let label = RowLabel { id: id.into(), label_json: "1".into(), ..Default::default() };
        let (table, chunks) = StoredLabels::encode(key.map(str::to_owned), &[label]);
        self.store.put(chunks).unwrap();
        self.job.table = Some(table);
        self.run()
    }

    fn files(&self) -> StoredFiles<'_> {
        StoredFiles::open(&self.store, self.job.base.map(|base| base.root)).unwrap()
    }

    /// Adds the row of `customer` at the time 4. A table's row has no path.
    fn add_prediction(&mut self, id: &str, customer: u32, model: &str, path: &str) {
        self.add_record(&Record::Request(RequestRecord {
            request_id: id.into(),
            time: TimestampMs(4),
            model: model.into(),
            path: path.into(),
            status: 200,
            request: format!(r#"[{{"customer":{customer}}}]"#),
            ..Default::default()
        }));
    }

    /// Returns the ID, the model and the label of each row of the time 4.
    fn predictions(&self) -> Vec<String> {
        let (mut files, mut rows) = (self.files(), Vec::new());
        let names = self.files().entries.into_keys();
        for name in names.filter(|name| file_span(name).is_some_and(|span| span.first_ms == 4)) {
            let (bytes, columns) = (files.read(&name).unwrap(), ["request_id", "model", "label"]);
            read_rows(TableFile::Memory(&bytes), &Schema::default(), &columns, &mut |row| {
                rows.push(format!("{},{},{}", row[0], row[1], row[2]));
            })
            .unwrap();
        }
        rows.sort();
        rows
    }

    fn lose(&self, is_lost: fn(&str) -> bool) {
        for (_, content) in self.files().entries.iter().filter(|(name, _)| is_lost(name)) {
            self.store.0.borrow_mut().insert(content.id, Err(Code::NotFound));
        }
    }
}

fn is_first_file(name: &str) -> bool {
    file_span(name).is_some_and(|span| span.first_ms == 1)
}

#[test]
fn join_reads_only_the_files_that_can_match() {
    let mut dataset = Dataset::new(Some("customer"));
    dataset.lose(is_first_file);

    assert_eq!(dataset.label(None, "r2"), Ok(1));
    assert_eq!(dataset.label(Some("customer"), " 3.0"), Ok(1));
    assert_eq!(dataset.label(None, "r1"), Err(Code::DataLoss));
}

#[test]
fn file_without_an_index_is_joined_and_gets_one() {
    let mut dataset = Dataset::new(None);
    assert_eq!(dataset.label(Some("customer"), "2"), Ok(1));

    dataset.lose(is_first_file);
    assert_eq!(dataset.label(Some("customer"), "3"), Ok(1));
}

#[test]
fn rating_waits_for_its_row_and_is_not_counted_as_a_label() {
    let mut dataset = Dataset::new(Some("customer"));
    let rating = Rating { request_id: "r4", score: 1.0, comment: None };
    dataset.add_record(&Record::Label(rating.to_record(TimestampMs(5))));
    let early = next_version(&dataset.store, &dataset.job).unwrap();

    dataset.job.waiting_labels = Some(early.waiting_labels.unwrap().blob);
    dataset.job.segments.clear();
    dataset.add_segment(4);
    let joined = next_version(&dataset.store, &dataset.job).unwrap();

    assert!(joined.waiting_labels.is_none() && joined.skipped.is_empty(), "{joined:?}");
    assert_eq!((joined.new_labels, joined.version.unwrap().labelled), (0, 0));
}

#[test]
fn lost_index_hides_no_row() {
    let mut dataset = Dataset::new(None);
    dataset.lose(|name| indexed_file(name).is_some());

    assert_eq!(dataset.label(None, "r2"), Ok(1));
}

#[test]
fn indexes_are_not_data_and_expire_with_their_rows() {
    let mut dataset = Dataset::new(Some("customer"));
    dataset.job.expired_before = TimestampMs(3);
    dataset.run().unwrap();

    let names = dataset.files().entries.into_keys();
    let indexes = Vec::from_iter(names.filter(|name| indexed_file(name).is_some()));
    assert_eq!(indexes.len(), 2);
    assert!(matches!(FileKind::of_path(&indexes[0]), FileKind::Auxiliary));
}

#[test]
fn segment_that_the_agent_cannot_reach_is_not_given_up() {
    let mut dataset = Dataset::new(None);
    let blob = dataset.add_segment(4);
    dataset.store.0.borrow_mut().insert(blob, Err(Code::Unavailable));
    dataset.job.gives_up = true;

    assert_eq!(dataset.run(), Err(Code::Unavailable));
}

#[test]
fn changed_prediction_adds_no_second_row() {
    let mut dataset = Dataset::new(None);
    for (hashes, new_rows, changed) in [([1, 2], 1, 1), ([2, 3], 0, 2)] {
        for hash in hashes {
            dataset.add_row(4, Some(RowFingerprint { hash, has_time: true, identity: 9 }));
        }
        let outcome = next_version(&dataset.store, &dataset.job).unwrap();
        assert_eq!((outcome.new_rows, outcome.skipped["changed_prediction"]), (new_rows, changed));
        dataset.run().unwrap();
    }
}

#[test]
fn row_that_tables_share_is_added_once() {
    let mut dataset = Dataset::new(None);
    let row = |hash, has_time| Some(RowFingerprint { hash, has_time, identity: hash });
    let batches = [
        [(4, row(1, true)), (4, row(1, true)), (4, row(2, false))],
        [(4, row(1, true)), (5, row(3, true)), (6, row(4, true))],
        [(7, row(2, false)), (8, None), (8, None)],
    ];
    for batch in batches {
        for (time, fingerprint) in batch {
            dataset.add_row(time, fingerprint);
        }
        let outcome = next_version(&dataset.store, &dataset.job).unwrap();
        assert_eq!((outcome.new_rows, outcome.skipped["duplicate"]), (2, 1));
        dataset.run().unwrap();
    }
}

#[test]
fn last_table_replaces_the_table_rows_of_all_models_and_keeps_their_labels() {
    let mut dataset = Dataset::new(Some("customer"));
    dataset.add_prediction("a", 7, "m1", "");
    dataset.add_prediction("b", 7, "m2", "");
    dataset.add_prediction("other", 8, "m1", "");
    dataset.add_prediction("served", 7, "m1", "/");
    assert_eq!(dataset.label(None, "b"), Ok(1));

    (dataset.job.table, dataset.job.replaces) = (None, true);
    dataset.add_prediction("c", 7, "m3", "");
    dataset.add_prediction("d", 7, "m4", "");
    dataset.add_prediction("new", 9, "m4", "");
    assert_eq!(dataset.run(), Ok(0));

    assert_eq!(dataset.predictions(), ["d,m4,1", "new,m4,", "other,m1,", "served,m1,"]);
    assert_eq!(dataset.job.base.map(|base| (base.rows, base.labelled)), Some((7, 1)));
    let files = dataset.files().entries;
    assert!(files.keys().filter_map(|name| indexed_file(name)).all(|it| files.contains_key(&it)));
}

#[test]
fn row_with_a_stored_request_id_replaces_only_that_request() {
    let mut dataset = Dataset::new(Some("customer"));
    dataset.add_prediction("a", 7, "m1", "");
    dataset.add_prediction("b", 7, "m1", "");
    assert_eq!(dataset.label(None, "a"), Ok(1));

    (dataset.job.table, dataset.job.replaces) = (None, true);
    dataset.add_prediction("b", 7, "m2", "");
    dataset.run().unwrap();
    assert_eq!(dataset.predictions(), ["a,m1,1", "b,m2,"]);
}

#[test]
fn withdrawals_remove_the_other_table_rows_of_the_covered_times_in_a_job_of_their_own() {
    const DAY_MS: u64 = 86_400_000;
    let row = |id: &str, time_ms, path: &str| RequestRecord {
        request_id: id.into(),
        time: TimestampMs(time_ms),
        path: path.into(),
        status: 200,
        request: format!(r#"[{{"customer":"{id}"}}]"#),
        ..Default::default()
    };
    let table = [row("first", 4, ""), row("last", 8, ""), row("later", 2 * DAY_MS, "")];
    let withdrawn = [row("same time", 4, ""), row("between", 6, "")];
    let others = [row("served", 4, "/"), row("after", 9, ""), row("skipped day", DAY_MS, "")];

    let mut dataset = Dataset::new(Some("customer"));
    for record in table.iter().chain(&withdrawn).chain(&others) {
        dataset.add_record(&Record::Request(record.clone()));
    }
    assert_eq!(dataset.label(None, "between"), Ok(1));

    let mut replacement = Replacement::new(Some("customer"));
    assert!(table.iter().all(|record| replacement.add(record)));
    let names = dataset.files().entries.into_keys().filter(|name| file_span(name).is_some());
    let files: Vec<_> = names.map(|name| dataset.files().read(&name).unwrap()).collect();
    for file in &files {
        replacement.match_file(TableFile::Memory(file)).unwrap();
    }
    let mut remaining = RemainingRows::new(&replacement);
    files.iter().try_for_each(|file| remaining.add_file(TableFile::Memory(file))).unwrap();
    assert_eq!([Coverage::FirstToLast, Coverage::WholeDates].map(|it| remaining.count(it)), [2, 3]);

    (dataset.job.table, dataset.job.replaces) = (None, true);
    for withdrawal in remaining.into_withdrawals(Coverage::FirstToLast) {
        dataset.add_record(&Record::Request(withdrawal));
    }
    dataset.run().unwrap();
    assert_eq!(dataset.job.base.map(|base| (base.rows, base.labelled)), Some((9, 0)));
    let rows = dataset.predictions().concat();
    assert!(
        rows.contains("served") && !rows.contains("between") && !rows.contains("same"),
        "{rows}"
    );
}

fn add_upload(dataset: &mut Dataset, time_ms: u64) {
    let mut request = RequestRecord { time: TimestampMs(time_ms), ..Default::default() };
    let (body, drop) = (Bytes::from_static(b"GIF89a"), Default::default());
    assert!(request.set_upload("", &body, &drop, &mut Default::default()));
    dataset.add_record(&Record::Request(request));
    dataset.run().unwrap();
}

#[test]
fn uploaded_files_are_kept_only_on_request_and_expire_with_their_rows() {
    let mut dataset = Dataset::new(None);
    add_upload(&mut dataset, 6);
    dataset.job.settings.files =
        Some(FileSettings { sample_ppm: 1_000_000, max_size: ByteSize(1_000) });
    add_upload(&mut dataset, 4);
    add_upload(&mut dataset, 5);

    for (expired_before, expected) in [(4, vec![4, 5]), (5, vec![5]), (6, vec![])] {
        dataset.job.expired_before = TimestampMs(expired_before);
        dataset.run().unwrap();
        let paths = dataset.files().entries.into_keys();
        let times: Vec<_> =
            paths.filter_map(|path| runyard_capture::upload_time_ms(&path)).collect();
        assert_eq!(times, expected);
    }
}

#[test]
fn table_whose_label_reaches_too_far_back_is_refused_until_there_is_a_within() {
    let mut dataset = Dataset::new(Some("customer"));
    dataset.add_prediction("again", 1, "m@1", "/predict");
    dataset.run().unwrap();
    let label =
        RowLabel { id: "1".into(), label_json: "1".into(), time_ms: Some(9), ..Default::default() };
    let (table, chunks) = StoredLabels::encode(Some("customer".into()), &[label]);
    dataset.store.put(chunks).unwrap();
    dataset.job.table = Some(table);

    for (within, expected) in
        [(None, Err(Code::FailedPrecondition)), (Some(LabelSettings::ALL), Ok(2))]
    {
        dataset.job.settings.labels =
            Some(LabelSettings { delay: DurationMs(2), default: None, within });
        assert_eq!(dataset.run(), expected);
    }
}
