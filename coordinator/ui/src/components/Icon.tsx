const PATHS = {
  check: "M3.5 8.5l3 3 6-7",
  cross: "M4.5 4.5l7 7m0-7l-7 7",
  clock: "M8 2.5a5.5 5.5 0 100 11 5.5 5.5 0 000-11zM8 5v3l2 1.5",
  spinner: "M8 2.5a5.5 5.5 0 105.5 5.5",
  dash: "M4.5 8h7",
  alert: "M8 2.2l6.3 11H1.7zM8 6.5v3m0 1.8v.1",
  copy: "M5.5 5.5h8v8h-8zM10.5 3V2.5h-8v8H3",
  search: "M7 2.5a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM10.5 10.5l3 3",
  filter: "M2.5 4h11m-9 4h7m-5 4h3",
  columns: "M2.5 3h11v10h-11zM6.2 3v10m3.6-10v10",
  chart: "M2.5 2.5v11h11M5 10l2.5-3.5 2 2L13 4",
  branch: "M4.5 2v8m0 0a1.8 1.8 0 100 3.6 1.8 1.8 0 000-3.6zM11.5 2.7a1.8 1.8 0 100 3.6 1.8 1.8 0 000-3.6zm0 3.6c0 2.5-3 2.5-7 3.2",
  sun: "M8 5.2a2.8 2.8 0 100 5.6 2.8 2.8 0 000-5.6zM8 1.5v1m0 11v1M1.5 8h1m11 0h1M3.4 3.4l.7.7m7.8 7.8l.7.7m0-9.2l-.7.7m-7.8 7.8l-.7.7",
  moon: "M13.5 9.5a5.7 5.7 0 01-7-7 5.8 5.8 0 107 7z",
  download: "M8 2.5v8m-3-3l3 3 3-3M3 13.5h10",
  expand: "M9.5 2.5h4v4m0-4L9 7m-2.5 6.5h-4v-4m0 4L7 9",
  file: "M4 2h5l3.5 3.5V14H4zM9 2v3.5h3.5",
  folder: "M2 3.5h4l1.5 2H14V13H2z",
  bolt: "M9 2L3.5 9H8l-1 5 5.5-7H8z",
  lock: "M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 015 0v2",
  up: "M8 12.5v-9m-3.5 3.5L8 3.5 11.5 7",
  down: "M8 3.5v9M4.5 9L8 12.5 11.5 9",
  right: "M6 3.5L10.5 8 6 12.5",
};

export type IconName = keyof typeof PATHS;

/** A decorative icon in the colour of the text. */
export function Icon({ name, size = 14 }: { name: IconName; size?: number }) {
  return (
    <svg class={`icon icon-${name}`} width={size} height={size} viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
