// Lays out a directed graph in columns from left to right.

export const NODE_WIDTH = 168;
export const NODE_HEIGHT = 54;
const COLUMN_GAP = 36;
const ROW_GAP = 14;
/** The height of the lane that an edge gets in a column that it crosses. */
const LANE_HEIGHT = 2;

export interface GraphLayout {
  width: number;
  height: number;
  /** The top left corner of each node. */
  positions: Map<string, { x: number; y: number }>;
  edges: { from: string; to: string; path: string }[];
}

/** A node, or a lane in which edges cross a column. */
interface Slot {
  column: number;
  height: number;
  parents: Slot[];
  center: number;
}

interface LayoutNode {
  id: string;
  parents: string[];
}

/** Puts each node one column after its furthest parent. An edge that closes a cycle is ignored. */
function assignColumns(nodes: readonly LayoutNode[]): Map<string, number> {
  const parentsOf = new Map(nodes.map((node) => [node.id, node.parents]));
  const columns = new Map<string, number>();
  const visit = (id: string): number => {
    if (!columns.has(id)) {
      columns.set(id, -1);
      const parents = parentsOf.get(id)?.filter((parent) => parentsOf.has(parent)) ?? [];
      columns.set(id, Math.max(-1, ...parents.map(visit)) + 1);
    }
    return columns.get(id) ?? 0;
  };
  for (const node of nodes) visit(node.id);
  return columns;
}

/** Orders a column's slots by their parents' positions, and puts them as near to those as they fit. */
function placeColumn(slots: Slot[]): void {
  const wanted = (slot: Slot) => slot.parents.reduce((sum, parent) => sum + parent.center, 0) / (slot.parents.length || 1);
  let bottom = -Infinity;
  let displacement = 0;
  for (const slot of slots.toSorted((a, b) => wanted(a) - wanted(b))) {
    slot.center = Math.max(wanted(slot), bottom + ROW_GAP + slot.height / 2);
    bottom = slot.center + slot.height / 2;
    displacement += slot.center - wanted(slot);
  }
  for (const slot of slots) slot.center -= displacement / slots.length;
}

/** Returns the positions of nodes and edges. Unknown parents are ignored, and no edge passes behind a node. */
export function layoutGraph(nodes: readonly LayoutNode[]): GraphLayout {
  const columns: Slot[][] = [];
  const addSlot = (column: number, height: number, parents: Slot[]) => {
    const slot = { column, height, parents, center: 0 };
    (columns[column] ??= []).push(slot);
    return slot;
  };
  const slots = new Map([...assignColumns(nodes)].map(([id, column]) => [id, addSlot(column, NODE_HEIGHT, [])]));
  // The edges from one node share their lanes.
  const lanes = new Map<Slot, Slot>();
  const routes = nodes.flatMap((node) => [...new Set(node.parents)].flatMap((from) => {
    const target = slots.get(node.id);
    let last = slots.get(from);
    if (!target || !last || last.column >= target.column) return [];
    const route = [last];
    while (last.column + 1 < target.column) {
      const lane: Slot = lanes.get(last) ?? addSlot(last.column + 1, LANE_HEIGHT, [last]);
      lanes.set(last, lane);
      route.push((last = lane));
    }
    target.parents.push(last);
    return [{ from, to: node.id, route: [...route, target] }];
  }));
  columns.forEach(placeColumn);

  const all = columns.flat();
  const top = all.reduce((least, slot) => Math.min(least, slot.center - slot.height / 2), 0);
  const left = (slot: Slot) => slot.column * (NODE_WIDTH + COLUMN_GAP);
  const pathOf = (route: Slot[]) => route.map((slot, index) => {
    const [x, y, previous] = [left(slot), slot.center - top, route[index - 1]];
    if (!previous) return `M${x + NODE_WIDTH} ${y}`;
    const middle = x - COLUMN_GAP / 2;
    return `C${middle} ${previous.center - top} ${middle} ${y} ${x} ${y}` + (index < route.length - 1 ? `h${NODE_WIDTH}` : "");
  }).join("");
  return {
    width: Math.max(0, columns.length * (NODE_WIDTH + COLUMN_GAP) - COLUMN_GAP),
    height: all.reduce((most, slot) => Math.max(most, slot.center + slot.height / 2 - top), 0),
    positions: new Map([...slots].map(([id, slot]) => [id, { x: left(slot), y: slot.center - NODE_HEIGHT / 2 - top }])),
    edges: routes.map(({ from, to, route }) => ({ from, to, path: pathOf(route) })),
  };
}
