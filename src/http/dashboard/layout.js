// Places the symbols of the overlay's picture. Links pull, near members push each other away, and
// members with many links move to the middle. Members stay about where they are when others join or
// leave.

/** @import { Item, Picture } from './picture.js' */

/** The distance up to which members push each other away. */
const REACH = 64;
/** The length of a link at rest. */
const LINK_LENGTH = 42;
/** The heat at which the layout stands still, and the share of it that is left after a step. */
const REST = 0.004;
const COOLING = 0.975;
/** The share of a member's speed that is left after a step. */
const FRICTION = 0.6;
const GOLDEN_ANGLE = 2.39996;
/** The key of a cell of the grid is its column times this, plus its row. */
const COLUMN = 65_536;
/** With these four of its eight neighbours, each pair of cells meets once. */
const NEXT_CELLS = [1, COLUMN - 1, COLUMN, COLUMN + 1];

/** A symbol with its place and speed. */
export class Dot {
  x = Number.NaN;
  y = Number.NaN;
  vx = 0;
  vy = 0;
  size = 0;
  /** @type {Dot[]} */
  neighbours = [];

  /** @param {Item} item */
  constructor(item) {
    this.item = item;
  }

  get degree() {
    return this.neighbours.length;
  }

  get isPlaced() {
    return !Number.isNaN(this.x);
  }

  /**
   * A new member starts beside its neighbours, or without any on a spiral around the middle.
   * @param {number} rank
   */
  place(rank) {
    const placed = this.neighbours.filter(({ isPlaced }) => isPlaced);
    const radius = placed.length > 0 ? 12 : 18 * Math.sqrt(rank + 0.5);
    this.x = radius * Math.cos(rank * GOLDEN_ANGLE);
    this.y = radius * Math.sin(rank * GOLDEN_ANGLE);

    for (const { x, y } of placed) {
      this.x += x / placed.length;
      this.y += y / placed.length;
    }
  }

  /**
   * @param {number} dx
   * @param {number} dy
   * @param {number} force
   */
  push(dx, dy, force) {
    this.vx += dx * force;
    this.vy += dy * force;
  }
}

/** @typedef {{ a: Dot, b: Dot, isIndirect?: boolean }} Line */

/**
 * The change of a count, as a share of its new value.
 * @param {number} before
 * @param {number} now
 */
function changeOf(before, now) {
  return Math.abs(now - before) / Math.max(1, now);
}

export class Layout {
  /**
   * The symbols, those with the most links first.
   * @type {Dot[]}
   */
  dots = [];
  /** @type {Map<string, Dot>} */
  byId = new Map();
  /** @type {Line[]} */
  lines = [];
  /** Scales all forces, and falls until the layout stands still. */
  heat = 0;

  /** @param {Picture} picture */
  set({ items, links }) {
    const dotsBefore = this.dots.length;
    const linesBefore = this.lines.length;
    this.#setDots(items);
    this.#setLines(links);

    // In a large network all symbols are smaller.
    const crowding = Math.min(1, Math.sqrt(160 / items.length));
    this.dots = [...this.byId.values()].sort((a, b) => b.degree - a.degree);
    for (const [rank, dot] of this.dots.entries()) {
      dot.size = (3.5 + 1.6 * Math.sqrt(dot.degree + (dot.item.weight ?? 0))) * crowding;
      if (!dot.isPlaced) dot.place(rank);
    }

    // The layout moves only if a count has changed, and strongly if that was by a quarter.
    const change = Math.max(
      changeOf(dotsBefore, items.length),
      changeOf(linesBefore, this.lines.length),
    );
    if (change > 0) this.heat = Math.max(this.heat, change > 0.25 ? 1 : 0.12);
  }

  /** @param {Item[]} items */
  #setDots(items) {
    const known = this.byId;
    this.byId = new Map();

    for (const item of items) {
      const dot = known.get(item.id) ?? new Dot(item);
      dot.item = item;
      dot.neighbours = [];
      this.byId.set(item.id, dot);
    }
  }

  /** @param {Picture['links']} links */
  #setLines(links) {
    this.lines = [];

    for (const { from, to, isIndirect } of links) {
      const a = this.byId.get(from);
      const b = this.byId.get(to);
      if (!a || !b) continue;

      a.neighbours.push(b);
      b.neighbours.push(a);
      this.lines.push({ a, b, isIndirect });
    }
  }

  /** Moves the members for one frame. */
  step() {
    for (const line of this.lines) this.#pull(line);
    this.#repelAll();

    // With many members, the pull to the middle must balance them all.
    const gravity = this.heat * Math.min(1, 144 / this.dots.length);
    for (const dot of this.dots) {
      dot.push(-dot.x, -dot.y, gravity * (0.012 + 0.05 * Math.min(1, dot.degree / 20)));
      dot.vx *= FRICTION;
      dot.vy *= FRICTION;
      dot.x += dot.vx;
      dot.y += dot.vy;
    }

    this.heat *= COOLING;
    if (this.heat < REST) this.heat = 0;
  }

  /**
   * A link is a spring. It moves the end with fewer links more, so hubs stay where they are.
   * @param {Line} line
   */
  #pull({ a, b }) {
    const dx = b.x - a.x;
    const dy = b.y - a.y;
    const distance = Math.hypot(dx, dy) || 1;
    const stretch = (distance - LINK_LENGTH) / distance;
    const force = (this.heat * stretch) / Math.min(a.degree, b.degree);

    const shareOfB = a.degree / (a.degree + b.degree);
    a.push(dx, dy, force * (1 - shareOfB));
    b.push(dx, dy, -force * shareOfB);
  }

  /** Only near members repel each other, so a grid finds the pairs. */
  #repelAll() {
    const cells = Map.groupBy(
      this.dots,
      ({ x, y }) => Math.floor(x / REACH) * COLUMN + Math.floor(y / REACH),
    );

    for (const [key, cell] of cells) {
      const around = NEXT_CELLS.flatMap((offset) => cells.get(key + offset) ?? []);
      for (const [index, dot] of cell.entries()) {
        for (const other of cell.slice(index + 1)) this.#repel(dot, other);
        for (const other of around) this.#repel(dot, other);
      }
    }
  }

  /**
   * @param {Dot} a
   * @param {Dot} b
   */
  #repel(a, b) {
    // Members at the same place need a direction too.
    const dx = b.x - a.x || 0.1;
    const dy = b.y - a.y;
    const distance = Math.hypot(dx, dy);
    if (distance > REACH) return;

    const force = (this.heat * 14 * (1 - distance / REACH)) / distance;
    a.push(dx, dy, -force);
    b.push(dx, dy, force);
  }
}
