// The artifacts of an MLflow run, and the models that it logged. The URL parameter `model` chooses a model.

import { getJson, useQuery } from "../../api";
import { FileBrowser } from "../../artifacts/FileBrowser";
import { Card, Chip, Icon, Loaded } from "../../components";
import { formatCount } from "../../format";
import { hrefWith, useParam } from "../../router";
import { SideList, type SideListItem } from "../run/SideList";

const RUN_FILES = "none";

interface LoggedModels {
  items: { id: string; name: string; is_ready: boolean }[];
  total: number;
}

function listItem(key: string, name: string, detail: string, isIncomplete = false): SideListItem {
  return {
    key,
    text: `${name} ${detail}`,
    href: () => hrefWith({ model: key, path: undefined, file: undefined, view: undefined, column: undefined }),
    render: () => (
      <>
        <Icon name="folder" />
        <span class="grow run-source" title={`${name}, ${detail}`}><span class="truncate">{name}</span><span class="truncate muted small">{detail}</span></span>
        {isIncomplete && <Chip tone="warn">incomplete</Chip>}
      </>
    ),
  };
}

export function MlflowFiles({ id }: { id: string }) {
  const [wanted] = useParam("model");
  const load = async (signal: AbortSignal) => {
    const [models, files] = await Promise.all([
      getJson<LoggedModels>(`logged-models/${id}`, {}, signal),
      getJson<{ items: unknown[] }>("files", { source: `mlflow:${id}` }, signal),
    ]);
    return { models, hasFiles: files.items.length > 0 };
  };
  const query = useQuery(["logged-models", id], load, { intervalMs: 15_000 });
  return (
    <Loaded query={query}>
      {({ models: { items, total }, hasFiles }) => {
        if (!items[0]) return <Card flush><FileBrowser source={`mlflow:${id}`} /></Card>;

        const current = wanted || (hasFiles ? RUN_FILES : items[0].id);
        const models = items.map((model) => listItem(model.id, model.name, `logged model · ${model.id}`, !model.is_ready));
        return (
          <Card flush>
            <div class="run-panes with-side">
              <SideList label="Artifacts" items={[listItem(RUN_FILES, "Files", hasFiles ? "of the run" : "none"), ...models]} current={current} />
              <FileBrowser source={current === RUN_FILES ? `mlflow:${id}` : `logged-model:${current}`} />
            </div>
            {total > items.length && <div class="table-foot">These are the newest {formatCount(items.length)} of {formatCount(total)} logged models.</div>}
          </Card>
        );
      }}
    </Loaded>
  );
}
