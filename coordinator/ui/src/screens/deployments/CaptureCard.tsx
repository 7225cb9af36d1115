// What a deployment records of its traffic, and what it had to skip.

import type { Deployment } from "../../api";
import { Age, Card, CliCommand, Facts, Message, Notice } from "../../components";
import { formatBytes, formatDuration, formatPercent, plural } from "../../format";
import { links } from "../../router";
import { describeRows, describeSkips, describeUnkeptUploads } from "./capture";

export function CaptureCard({ deployment: { name, capture } }: { deployment: Deployment }) {
  if (!capture) return null;

  const { dataset, version } = capture;
  const skips = describeSkips(capture);
  return (
    <Card title="Capture" actions={<CliCommand args={["deploy", "labels", name, "FILE"]} />}>
      <div class="stack">
        {capture.problem && <Notice tone="bad"><Message text={capture.problem} /></Notice>}
        {capture.warnings.map((warning) => <Notice key={warning}><Message text={warning} /></Notice>)}
        <Facts
          items={[
            ["Dataset", version > 0 ? <a href={links.dataset(dataset)}>{dataset}@{version}</a> : dataset],
            ["Records", `${formatPercent(capture.sample, 4)} of requests, every ${formatDuration(capture.every_ms)}, kept for ${formatDuration(capture.keep_ms)}`],
            ["Files", capture.file_bytes_max > 0 && `${formatPercent(capture.file_sample, 4)} of uploads, up to ${formatBytes(capture.file_bytes_max)}`],
            ["Key", capture.key],
            ["Dropped fields", capture.drop.join(", ")],
            ["Rows", describeRows(capture.rows, capture.labelled_rows)],
            ["Newest row", capture.newest_row_ms > 0 && <Age ms={capture.newest_row_ms} />],
            ["Pending", capture.pending_records > 0 && plural(capture.pending_records, "record")],
            ["Skipped", skips && <span class="warn">{skips}</span>],
            ["Not kept", describeUnkeptUploads(capture)],
          ]}
        />
      </div>
    </Card>
  );
}
