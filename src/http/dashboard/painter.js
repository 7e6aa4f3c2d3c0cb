// Paints one frame of the overlay's picture: the links, the symbols and the labels.

/** @import { Status } from './answers.d.ts' */
/** @import { Camera, Point } from './camera.js' */
/** @import { Dot, Layout, Line } from './layout.js' */

import { shorten } from './text.js';

/** Most code units of a label. An address with its port fits. */
const LABEL_LENGTH = 21;
/** Number of symbols up to which each one gets a label. */
const FEW_DOTS = 40;
/** In a larger picture, the most labels for members in trouble, for hubs, and in all. */
const MAX_URGENT = 30;
const MAX_HUBS = 5;
const MAX_LABELS = 80;
/** Pixels between a symbol and the ring that marks it. */
const RING_GAP = 5;
/** Directions from a symbol to its label, best first. */
const SIDES = [
  { x: 0, y: 1 },
  { x: 0, y: -1 },
  { x: 1, y: 0 },
  { x: -1, y: 0 },
];

/**
 * The symbols that stand out.
 * @typedef {object} Marks
 * @property {Dot} [hovered]
 * @property {Dot} [chosen]
 * @property {Dot[]} sought The results of a search.
 */

/**
 * A rectangle of pixels around a centre.
 * @typedef {Point & { halfWidth: number, halfHeight: number }} Box
 */

/**
 * @param {Box} a
 * @param {Box} b
 */
function overlap(a, b) {
  const across = Math.abs(a.x - b.x) < a.halfWidth + b.halfWidth;
  const down = Math.abs(a.y - b.y) < a.halfHeight + b.halfHeight;
  return across && down;
}

export class Painter {
  #pen;
  #camera;
  #style = getComputedStyle(document.documentElement);

  /**
   * @param {CanvasRenderingContext2D} pen
   * @param {Camera} camera
   */
  constructor(pen, camera) {
    this.#pen = pen;
    this.#camera = camera;
  }

  /** @param {string} name A variable of the style. */
  #colour(name) {
    return this.#style.getPropertyValue(`--${name}`);
  }

  /**
   * @param {Layout} layout
   * @param {Marks} marks
   */
  paint({ dots, lines }, marks) {
    const focus = marks.chosen ?? marks.hovered;
    this.#pen.clearRect(0, 0, this.#camera.width, this.#camera.height);

    this.#paintLinks(lines, focus);
    for (const [status, alike] of Map.groupBy(dots, ({ item }) => item.status)) {
      this.#paintSymbols(status, alike);
    }
    this.#paintLabels(dots, marks);
    this.#paintRings(focus ? [focus, ...marks.sought] : marks.sought);
  }

  /**
   * @param {Line[]} lines
   * @param {Dot | undefined} focus The symbol whose links stand out.
   */
  #paintLinks(lines, focus) {
    const pen = this.#pen;
    const direct = lines.filter(({ isIndirect }) => !isIndirect);
    const indirect = lines.filter(({ isIndirect }) => isIndirect);
    const ofFocus = direct.filter(({ a, b }) => a === focus || b === focus);

    // Many links are painted fainter.
    pen.save();
    pen.globalAlpha = Math.max(0.08, Math.min(0.8, 650 / lines.length));
    this.#stroke(direct, 'link', 1);
    pen.setLineDash([3, 5]);
    this.#stroke(indirect, 'link', 1);
    pen.restore();

    this.#stroke(ofFocus, 'accent', 2);
  }

  /**
   * @param {Line[]} lines
   * @param {string} colour
   * @param {number} width
   */
  #stroke(lines, colour, width) {
    const pen = this.#pen;
    pen.beginPath();
    for (const { a, b } of lines) {
      const from = this.#camera.pixelOf(a);
      const to = this.#camera.pixelOf(b);
      pen.moveTo(from.x, from.y);
      pen.lineTo(to.x, to.y);
    }

    pen.strokeStyle = this.#colour(colour);
    pen.lineWidth = width;
    pen.stroke();
  }

  /**
   * Each status has its own shape, for users who cannot distinguish the colours.
   * @param {Status} status
   * @param {Dot[]} dots
   */
  #paintSymbols(status, dots) {
    const pen = this.#pen;
    pen.beginPath();
    for (const dot of dots) {
      const centre = this.#camera.pixelOf(dot);
      const radius = this.#camera.radiusOf(dot);
      if (status === 'suspect') this.#triangle(centre, radius);
      else if (status === 'dead') this.#cross(centre, radius);
      else this.#circle(centre, radius);
    }

    pen.fillStyle = this.#colour(status);
    pen.strokeStyle = this.#colour(status);
    pen.lineWidth = status === 'dead' ? 3.5 : 2;
    if (status === 'alive' || status === 'suspect') pen.fill();
    else pen.stroke();
  }

  /** @type {(centre: Point, radius: number) => void} */
  #triangle({ x, y }, radius) {
    this.#pen.moveTo(x, y - radius * 1.5);
    this.#pen.lineTo(x + radius * 1.4, y + radius);
    this.#pen.lineTo(x - radius * 1.4, y + radius);
    this.#pen.closePath();
  }

  /** @type {(centre: Point, radius: number) => void} */
  #cross({ x, y }, radius) {
    this.#pen.moveTo(x - radius, y - radius);
    this.#pen.lineTo(x + radius, y + radius);
    this.#pen.moveTo(x + radius, y - radius);
    this.#pen.lineTo(x - radius, y + radius);
  }

  /** @type {(centre: Point, radius: number) => void} */
  #circle({ x, y }, radius) {
    this.#pen.moveTo(x + radius, y);
    this.#pen.arc(x, y, radius, 0, 2 * Math.PI);
  }

  /** @param {Dot[]} dots */
  #paintRings(dots) {
    const pen = this.#pen;
    pen.beginPath();
    for (const dot of dots) {
      this.#circle(this.#camera.pixelOf(dot), this.#camera.radiusOf(dot) + RING_GAP);
    }

    pen.strokeStyle = this.#colour('accent');
    pen.lineWidth = 2;
    pen.stroke();
  }

  /**
   * Paints each label on a free side of its symbol. One without room appears on zoom or hover.
   * @param {Dot[]} dots
   * @param {Marks} marks
   */
  #paintLabels(dots, { hovered, chosen, sought }) {
    const pen = this.#pen;
    pen.font = '12px system-ui, sans-serif';
    pen.textAlign = 'center';
    pen.lineJoin = 'round';
    pen.lineWidth = 3;
    pen.strokeStyle = this.#colour('area');
    pen.fillStyle = this.#colour('text');

    // An operator looks for the members in trouble, and then for those with the most links.
    const isSmall = dots.length <= FEW_DOTS;
    const marked = [hovered, chosen].filter((dot) => dot !== undefined);
    const urgent = dots.filter(({ item }) => item.weight || /suspect|dead/.test(item.status));
    const rest = isSmall ? dots : dots.slice(0, MAX_HUBS);
    const labelled = [...marked, ...sought, ...urgent.slice(0, MAX_URGENT), ...rest];

    const taken = isSmall ? dots.map((dot) => this.#boxOf(dot, marked.includes(dot))) : [];
    for (const dot of new Set(labelled.slice(0, MAX_LABELS))) {
      const text = dot.item.name ? shorten(dot.item.name, LABEL_LENGTH) : dot.item.id;
      const places = this.#placesFor(text, this.#boxOf(dot, marked.includes(dot)));
      const free = places.find((place) => !taken.some((box) => overlap(place, box)));

      // The first marked member gets a label even if no side is free.
      const place = dot === marked[0] ? (free ?? places[0]) : free;
      if (!place) continue;

      taken.push(place);
      pen.strokeText(text, place.x, place.y + 4);
      pen.fillText(text, place.x, place.y + 4);
    }
  }

  /**
   * @param {Dot} dot
   * @param {boolean} hasRing
   * @returns {Box}
   */
  #boxOf(dot, hasRing) {
    const half = this.#camera.radiusOf(dot) + (hasRing ? RING_GAP : 0) + 2;
    return { ...this.#camera.pixelOf(dot), halfWidth: half, halfHeight: half };
  }

  /**
   * The places beside a symbol at which a label is within the canvas, best first.
   * @param {string} text
   * @param {Box} symbol
   * @returns {Box[]}
   */
  #placesFor(text, symbol) {
    const halfWidth = this.#pen.measureText(text).width / 2 + 2;
    const halfHeight = 7;
    const places = SIDES.map((side) => ({
      x: symbol.x + side.x * (symbol.halfWidth + halfWidth + 3),
      y: symbol.y + side.y * (symbol.halfHeight + halfHeight + 2),
      halfWidth,
      halfHeight,
    }));

    const { width, height } = this.#camera;
    return places
      .filter(({ x }) => x > halfWidth && x + halfWidth < width)
      .filter(({ y }) => y > halfHeight && y + halfHeight < height);
  }
}
