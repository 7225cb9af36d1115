import "./components.css";

export { LineChart, type ChartSeries } from "../charts/LineChart";
export { MetricCharts } from "../charts/MetricCharts";
export { ActionButton } from "./ActionButton";
export { Age, Elapsed, useNow } from "./Age";
export { CliCommand, CopyButton } from "./CliCommand";
export { DataTable, type Column } from "./DataTable";
export { Dialog } from "./Dialog";
export { DirectedGraph, type GraphNode } from "./DirectedGraph";
export { EventTable } from "./EventTable";
export { Icon, type IconName } from "./Icon";
export { EmptyState, ErrorBox, Loaded, Loading, Notice } from "./Notices";
export { Card, Facts, Page, Stats } from "./Page";
export { SearchInput } from "./SearchInput";
export { numberOrText, sortRows } from "./sorting";
export { Chip, RunStateBadge, StateBadge, StateIcon, toneOf, type Tone } from "./StateBadge";
export { Segmented, Tabs } from "./Tabs";
