// An example's images and audio. They appear only in `img` and `audio` elements, which run no scripts.

import { useState } from "preact/hooks";
import { apiUrl } from "../../api";
import { fileKind } from "../../artifacts/fileKind";
import { IMAGE_BYTES_MAX } from "../../artifacts/FilePreview";
import { formatBytes } from "../../format";
import { cellsOf, filesOf, type ChangedExample, type ExampleFile, type FileColumn } from "./changes";

/** Shows the baseline's file beside the candidate's, or one file if the models share it. The whole row has `filesInRow` files. */
export function ExampleMedia({ example, column, baseline, filesInRow }: { example: ChangedExample; column: FileColumn; baseline: string; filesInRow: number }) {
  const [before, after] = filesOf(example, column.name);
  if (!before && !after) return <div class="example-text muted">{cellsOf(example, column.name)[1]}</div>;
  const sides = column.isShared ? [{ label: column.name, file: after }] : [{ label: baseline, file: before }, { label: "Candidate", file: after }];
  return (
    <div class="example-media" style={{ "--files": filesInRow }}>
      {sides.map(({ label, file }, index) => (
        <figure key={index} title={file?.path}>
          {file ? <MediaFile key={file.source} file={file} label={`${label}: ${file.path}`} /> : <p>No file</p>}
          {!column.isShared && <figcaption class="truncate">{label}</figcaption>}
        </figure>
      ))}
    </div>
  );
}

/** An image is loaded once it is near the screen, and audio once it is played. */
function MediaFile({ file: { path, source, bytes = 0, missing }, label }: { file: ExampleFile; label: string }) {
  const [hasFailed, setFailed] = useState(false);
  if (!source) return <p>{path}: {missing}</p>;

  const url = apiUrl("file", { source, path });
  const download = <a href={apiUrl("file", { source, path, download: 1 })} download>{path}</a>;
  const fail = () => setFailed(true);
  if (hasFailed) return <p>{download} could not be loaded</p>;
  if (fileKind(path) === "audio") return <audio controls preload="none" src={url} aria-label={label} onError={fail} />;
  if (fileKind(path) !== "image") return <p>{download} has no preview</p>;
  if (bytes > IMAGE_BYTES_MAX) return <p>{download} is larger than {formatBytes(IMAGE_BYTES_MAX)}</p>;
  return <a href={url} target="_blank" rel="noopener"><img loading="lazy" decoding="async" src={url} alt={label} onError={fail} /></a>;
}
