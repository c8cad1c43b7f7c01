// A plot over time. Its uPlot is made once, gets new data by `setData`, and is destroyed with the component.

import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { timeLabels, timeRange } from "./axis";
import { dayTime, rounded, zone } from "./format";

const HEIGHT = 130;

export interface Series {
  name: string;
  /** `null` is a gap, never zero. */
  values: (number | null)[];
  isBad?: boolean;
}

interface Props {
  title: string;
  /** Seconds since 1970, ascending. */
  times: number[];
  series: Series[];
  unit?: string;
  /** Counts in spans of time, drawn as bars one before the other. */
  isBars?: boolean;
  /** What the caption says while the mouse is elsewhere. */
  summary: string;
}

export function Plot({ title, times, series, unit = "", isBars = false, summary }: Props) {
  const frame = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | undefined>(undefined);
  const [pointed, setPointed] = useState<number | null | undefined>(null);
  // The plot is made after the page is drawn, so it does not delay the first view.
  useEffect(() => {
    const element = frame.current as HTMLDivElement;
    const made = new uPlot(optionsOf(element, series, isBars, setPointed), [[], ...series.map(() => [])], element);
    plot.current = made;
    const sizes = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height: HEIGHT }));
    sizes.observe(element);
    const theme = matchMedia("(prefers-color-scheme: dark)");
    const redraw = () => made.redraw();
    theme.addEventListener("change", redraw);
    return () => {
      theme.removeEventListener("change", redraw);
      sizes.disconnect();
      made.destroy();
    };
  }, []);
  useEffect(() => plot.current?.setData([times, ...series.map((one) => one.values)]), [times, series]);

  const moment = new Date(1_000 * (times[pointed ?? -1] ?? Number.NaN));
  const valueAt = ({ name, values }: Series) => {
    const value = values[pointed ?? -1];
    return value == null ? "no value" : `${rounded(value)} ${unit || name}`;
  };
  const told = Number.isNaN(moment.getTime())
    ? summary
    : `${series.map(valueAt).join(", ")} at ${dayTime(moment)} ${zone(moment)}`;
  return (
    <figure>
      <figcaption>
        <strong>{title}</strong> <span class="quiet">{told}</span>
      </figcaption>
      <div ref={frame} class="plot" role="img" aria-label={`${title}: ${summary}`} />
    </figure>
  );
}

function optionsOf(
  element: HTMLElement,
  series: Series[],
  isBars: boolean,
  onPoint: (index?: number | null) => void,
): uPlot.Options {
  // A canvas knows no `light-dark()`, so the style sheet resolves the colours in properties of the frame.
  const colour = (property: "color" | "borderTopColor" | "outlineColor" | "columnRuleColor") => () =>
    getComputedStyle(element)[property];
  const axis = { stroke: colour("color"), grid: { stroke: colour("borderTopColor"), width: 1 }, ticks: { show: false } };
  const drawn = series.map(({ isBad }) => {
    const stroke = colour(isBad ? "columnRuleColor" : "outlineColor");
    return isBars
      ? { stroke, fill: stroke, paths: uPlot.paths.bars?.({ size: [0.8, 24] }), points: { show: false } }
      : { stroke, width: 2 };
  });
  return {
    width: element.clientWidth,
    height: HEIGHT,
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    scales: {
      x: { range: ({ data }) => timeRange(data[0], isBars) },
      y: { range: (_plot, _least, most) => [0, Math.max((most ?? 0) * 1.1, 1)] },
    },
    axes: [
      { ...axis, values: (_plot, ticks, _axis, _space, stepSecs) => timeLabels(ticks, stepSecs), space: 70, size: 26 },
      { ...axis, size: 46, values: (_, ticks) => ticks.map(rounded) },
    ],
    series: [{}, ...drawn],
    hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx)] },
  };
}
