// Shows the cells of a Jupyter notebook.

import { useEffect, useRef, useState } from "preact/hooks";
import type { EmbeddedImage } from "./embeddedImage";
import { Markdown, type ImageUrl } from "./Markdown";
import "./notebook.css";
import type { NotebookBlock, NotebookContent } from "./notebookCells";

export function Notebook({ content: { cells, cutNote }, imageUrl }: { content: NotebookContent; imageUrl: ImageUrl }) {
  const note = cutNote && <p class="file-note">{cutNote} Download the file for the rest.</p>;
  return (
    <div class="notebook">
      {note}
      {cells.length === 0 && <p class="file-note">This notebook has no cells.</p>}
      {cells.map(({ prompt, blocks }, index) => (
        <section key={index} class="notebook-cell">
          <code class="notebook-prompt">{prompt}</code>
          <div class="notebook-blocks">{blocks.map((block) => <Block block={block} imageUrl={imageUrl} />)}</div>
        </section>
      ))}
      {note}
    </div>
  );
}

function Block({ block, imageUrl }: { block: NotebookBlock; imageUrl: ImageUrl }) {
  if (block.kind === "image") return <CanvasImage image={block.image} label={block.text} />;
  if (block.kind === "markdown") return <Markdown text={block.text} imageUrl={imageUrl} />;
  if (block.kind === "placeholder") return <p class="notebook-placeholder">{block.text}</p>;
  return <pre class={`notebook-${block.kind}`}>{block.text}</pre>;
}

/** Draws on a canvas, because the content security policy allows no `data:` or `blob:` images. An animation shows its first frame. */
function CanvasImage({ image, label }: { image: EmbeddedImage; label: string }) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const [hasFailed, setFailed] = useState(false);
  useEffect(() => {
    const draw = (bitmap: ImageBitmap) => {
      if (!canvas.current) return bitmap.close();
      // A photograph may be stored rotated, so its size can differ from its header's.
      Object.assign(canvas.current, { width: bitmap.width, height: bitmap.height });
      canvas.current.getContext("2d")?.drawImage(bitmap, 0, 0);
      bitmap.close();
    };
    createImageBitmap(new Blob([image.bytes])).then(draw, () => setFailed(true));
  }, [image]);
  if (hasFailed) return <p class="notebook-placeholder">An image is not shown, because it is damaged.</p>;
  return <canvas ref={canvas} width={image.width} height={image.height} role="img" aria-label={label} />;
}
