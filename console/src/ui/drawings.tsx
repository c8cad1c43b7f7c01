// Drawings in SVG. Each scrolls in its own frame, so none makes a page wider than its screen.

import { useRef } from "preact/hooks";
import { BOX_HEIGHT, type Box, type Cell, cut, type Edge, layout, type Point } from "./layout";
import type { Children } from "./values";

const NAME_HEIGHT = 24;
const TURNS = { right: 0, down: 90, left: 180, up: 270 };

/** With `isUsed` its parts are buttons; else it is one picture, which `label` describes. */
export function Drawing({
  label,
  width,
  height,
  isUsed,
  children,
}: { label: string; width: number; height: number; isUsed?: boolean } & Children) {
  return (
    <div class="drawing" role="group" tabIndex={0} aria-label={`${label}, which can be scrolled`}>
      <svg width={Math.ceil(width)} height={Math.ceil(height)} role={isUsed ? "group" : "img"} aria-label={label}>
        {children}
      </svg>
    </div>
  );
}

export function ArrowHead({ x, y, toward }: Point & { toward: keyof typeof TURNS }) {
  return <polygon class="head" points="0,0 -10,5 -10,-5" transform={`translate(${x} ${y}) rotate(${TURNS[toward]})`} />;
}

interface GraphProps<B, E> {
  label: string;
  boxes: B[];
  edges: E[];
  /** The part that is pressed. */
  chosen?: B | E;
  /** With it each box and each name of an edge is a button. */
  onChoose?: (part: B | E) => void;
  /** Hears of two boxes that the mouse has joined. */
  onJoin?: (from: B, to: B) => void;
}

export function Graph<B extends Box, E extends Edge>({ label, boxes, edges, chosen, onChoose, onJoin }: GraphProps<B, E>) {
  const { placed, courses, width, height } = layout(boxes, edges);
  const held = useRef<B | undefined>(undefined);
  const pressable = (part: B | E) => {
    if (onChoose === undefined) return {};
    const onKeyDown = (event: KeyboardEvent) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      onChoose(part);
    };
    const told = { "aria-pressed": part === chosen, "aria-label": part.text || "without a name" };
    return { role: "button" as const, tabindex: 0, ...told, onClick: () => onChoose(part), onKeyDown };
  };
  const joinable = (box: B) => ({
    onPointerDown: ({ pointerType }: PointerEvent) => {
      held.current = pointerType === "mouse" ? box : undefined;
    },
    onPointerUp: () => {
      if (held.current !== undefined && held.current.id !== box.id) onJoin?.(held.current, box);
      held.current = undefined;
    },
  });
  return (
    <Drawing label={label} width={width} height={height} isUsed={onChoose !== undefined}>
      {courses.map(({ start, between, end, isUpward }) => (
        <g class="line">
          <path d={curve(start, [...between, end])} />
          <ArrowHead {...(isUpward ? start : end)} toward={isUpward ? "up" : "down"} />
        </g>
      ))}
      {courses.map(({ edge, name }) => (
        <g class="edge" {...pressable(edge)}>
          <Label cell={name} height={NAME_HEIGHT} text={edge.text} />
        </g>
      ))}
      {placed.map(({ box, cell }) => (
        <g key={box.id} class={`box ${box.kind ?? ""}`} {...pressable(box)} {...joinable(box)}>
          <Label cell={cell} height={BOX_HEIGHT} text={box.text} />
        </g>
      ))}
    </Drawing>
  );
}

function Label({ cell, height, text }: { cell: Cell; height: number; text: string }) {
  return (
    <>
      <rect x={cell.x - cell.width / 2} y={cell.y - height / 2} width={cell.width} height={height} rx={6} />
      <text x={cell.x} y={cell.y + 5} text-anchor="middle">
        {cut(text)}
      </text>
    </>
  );
}

function curve(start: Point, points: Point[]): string {
  const pieces = points.map((point, index) => {
    const before = points[index - 1] ?? start;
    const middle = (before.y + point.y) / 2;
    return `C${before.x} ${middle} ${point.x} ${middle} ${point.x} ${point.y}`;
  });
  return `M${start.x} ${start.y}${pieces.join("")}`;
}
