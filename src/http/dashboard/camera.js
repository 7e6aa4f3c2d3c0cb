// Maps the places of the layout to the pixels of the canvas.

/** @import { Dot } from './layout.js' */

/** @typedef {{ x: number, y: number }} Point */

/** Pixels around a fitted picture, for the labels. */
const MARGIN = { x: 130, y: 70 };
const SCALES = { least: 0.05, fitted: 5, most: 12 };

export class Camera {
  /** The size of the canvas in CSS pixels. */
  width = 0;
  height = 0;
  /** The pixel at which the origin of the layout is, counted from the middle of the canvas. */
  shift = { x: 0, y: 0 };
  scale = 1;
  /** The camera fits all members into the canvas, until the user moves it. */
  isFitting = true;

  /** @param {Point} place */
  pixelOf({ x, y }) {
    return {
      x: this.width / 2 + this.shift.x + x * this.scale,
      y: this.height / 2 + this.shift.y + y * this.scale,
    };
  }

  /**
   * The radius of a symbol in pixels. It follows the zoom only a little.
   * @param {Dot} dot
   */
  radiusOf({ size }) {
    return size * Math.min(1.3, Math.max(0.8, this.scale));
  }

  /**
   * @param {Dot[]} dots
   * @param {number} share The part of the way to the fitting scale that is taken in this frame.
   */
  fit(dots, share) {
    const xs = dots.map(({ x }) => x);
    const ys = dots.map(({ y }) => y);
    const [left, right] = [Math.min(...xs), Math.max(...xs)];
    const [top, bottom] = [Math.min(...ys), Math.max(...ys)];

    const across = (this.width - MARGIN.x) / (right - left + 1);
    const down = (this.height - MARGIN.y) / (bottom - top + 1);
    this.scale += (Math.min(SCALES.fitted, across, down) - this.scale) * share;

    // Most labels are below their symbols, so the picture is a little above the middle.
    this.shift.x = (-(left + right) / 2) * this.scale;
    this.shift.y = (-(top + bottom) / 2) * this.scale - 6;
  }

  /**
   * @param {number} factor
   * @param {Point} [fixed] The pixel that stays where it is, by default the middle.
   */
  zoom(factor, fixed = { x: this.width / 2, y: this.height / 2 }) {
    const scale = Math.min(SCALES.most, Math.max(SCALES.least, this.scale * factor));
    const origin = this.pixelOf({ x: 0, y: 0 });
    const growth = scale / this.scale - 1;

    this.move((origin.x - fixed.x) * growth, (origin.y - fixed.y) * growth);
    this.scale = scale;
  }

  /**
   * @param {number} dx
   * @param {number} dy
   */
  move(dx, dy) {
    this.shift.x += dx;
    this.shift.y += dy;
    this.isFitting = false;
  }
}
