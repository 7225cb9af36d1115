// The files of an output, a model, a dataset, an MLflow run or another stored tree. The URL parameters are `path` and `file`.

import { Fragment } from "preact";
import { useState } from "preact/hooks";
import { getJson, useQuery } from "../api";
import { EmptyState, Icon, Loaded } from "../components";
import { formatBytes, plural } from "../format";
import { hrefWith, useParam } from "../router";
import "./artifacts.css";
import { defaultFile, fileKind, joinPath } from "./fileKind";
import { FilePreview, fileUrl, type StoredFile } from "./FilePreview";

const THUMBNAILS_MAX = 60;
const THUMBNAIL_BYTES_MAX = 4_000_000;
/** How many pages are read to find the file that a link names. */
const LINKED_PAGES_MAX = 20;

interface FileEntry {
  name: string;
  is_dir: boolean;
  bytes: number;
}

interface FileListing {
  items: FileEntry[];
  next_page_token?: string | null;
}

function hrefOf(path: string, file?: string): string {
  return hrefWith({ path, file, view: undefined, column: undefined });
}

/** `source` is `output:TASK:NAME`, `model:NAME@N`, `dataset:NAME@N`, `mlflow:RUN_ID`, `logged-model:MODEL_ID` or `tree:DIGEST`. */
export function FileBrowser({ source }: { source: string }) {
  const [directory] = useParam("path");
  return <DirectoryView key={`${source} ${directory}`} source={source} directory={directory} />;
}

async function listFiles(source: string, path: string, pages: number, linkedName: string, signal: AbortSignal): Promise<FileListing> {
  const listing: FileListing = { items: [] };
  const lacksLinked = () => linkedName !== "" && !listing.items.some(({ name }) => name === linkedName);
  for (let page = 0; page < pages || (lacksLinked() && page < LINKED_PAGES_MAX); page++) {
    const { items, next_page_token } = await getJson<FileListing>("files", { source, path, page_token: listing.next_page_token ?? undefined }, signal);
    listing.items = listing.items.concat(items);
    listing.next_page_token = next_page_token;
    if (!next_page_token) break;
  }
  return listing;
}

function DirectoryView({ source, directory }: { source: string; directory: string }) {
  const [selected] = useParam("file");
  const [pages, setPages] = useState(1);
  // Only files that are logged through MLflow can change.
  const options = { intervalMs: /^(mlflow|logged-model):/.test(source) ? 15_000 : 0, keepPrevious: true };
  const query = useQuery(["files", source, directory, pages], (signal) => listFiles(source, directory, pages, selected, signal), options);
  const files = query.data?.items.filter((item) => !item.is_dir).map(({ name, bytes }) => ({ source, directory, name, bytes })) ?? [];
  const images = files.filter(({ name }) => fileKind(name) === "image");
  const first = defaultFile(files.map(({ name }) => name)) ?? "";
  const isGallery = !selected && fileKind(first) === "image" && images.length > 1;
  const current = isGallery ? "" : selected || first;
  const file = files.find(({ name }) => name === current);
  const segments = directory.split("/").filter(Boolean);
  return (
    <div class="file-browser">
      <div class="file-list">
        <nav class="file-head file-crumbs" aria-label="Directory">
          <a href={hrefOf("")}>Files</a>
          {segments.map((segment, index) => (
            <Fragment key={index}> / <a href={hrefOf(segments.slice(0, index + 1).join("/"))}>{segment}</a></Fragment>
          ))}
        </nav>
        <nav class="item-list" aria-label="Files">
          {query.data?.items.toSorted((a, b) => Number(b.is_dir) - Number(a.is_dir)).map(({ name, is_dir, bytes }) => (
            <a key={name} href={is_dir ? hrefOf(joinPath(directory, name)) : hrefOf(directory, name)} aria-current={name === current ? "true" : undefined}>
              <Icon name={is_dir ? "folder" : "file"} />
              <span class="truncate grow" title={name}>{name}</span>
              {!is_dir && <span class="muted small nowrap">{formatBytes(bytes)}</span>}
            </a>
          ))}
          {query.data?.next_page_token && <button type="button" disabled={query.isLoading} onClick={() => setPages(pages + 1)}>Show more</button>}
        </nav>
      </div>
      <div class="file-pane">
        <Loaded query={query}>
          {({ items }) => isGallery ? <Gallery images={images} />
            : file ? <FilePreview key={file.name} file={file} />
            : selected ? <EmptyState title="File not found">The list of this directory has no file named {selected}.</EmptyState>
            : <EmptyState title={items.length > 0 ? "Choose a folder" : "No files"} />}
        </Loaded>
      </div>
    </div>
  );
}

function Gallery({ images }: { images: StoredFile[] }) {
  return (
    <div class="file-preview">
      <div class="file-head"><b>{images.length > THUMBNAILS_MAX && "The first "}{plural(Math.min(images.length, THUMBNAILS_MAX), "image")}</b></div>
      <div class="file-content file-gallery">
        {images.slice(0, THUMBNAILS_MAX).map((image) => (
          <a key={image.name} href={hrefOf(image.directory, image.name)}>
            <span class="file-image">{image.bytes <= THUMBNAIL_BYTES_MAX ? <img src={fileUrl(image)} alt="" loading="lazy" /> : formatBytes(image.bytes)}</span>
            <span class="truncate small">{image.name}</span>
          </a>
        ))}
      </div>
    </div>
  );
}
