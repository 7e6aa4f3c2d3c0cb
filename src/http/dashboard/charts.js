// The charts: the number of links of each member, and the spread of a message.

/** @import { Children } from './dom.js' */

import { svg } from './dom.js';
import { fitPowerLaw, MIN_FITTED, shareFrom } from './power_law.js';
import { note } from './widgets.js';

const WIDTH = 340;
const HEIGHT = 220;
/** The edges of the plot. The labels are outside. */
const PLOT = { left: 44, right: WIDTH - 24, top: 26, bottom: HEIGHT - 38 };
/** Most steps between the marks of a linear axis. */
const MAX_STEPS = 5;

/**
 * @typedef {object} Axis
 * @property {string} title
 * @property {number[]} marks
 * @property {(value: number) => number} scale Maps a value to the range from 0 to 1.
 */

/** @typedef {(x: number, y: number) => [number, number]} ToPixel */

/**
 * @param {string} name
 * @param {Axis} across
 * @param {Axis} up
 * @param {(toPixel: ToPixel) => Children} plot
 */
function chart(name, across, up, plot) {
  const { left, right, top, bottom } = PLOT;
  /** @param {number} value */
  const xOf = (value) => left + across.scale(value) * (right - left);
  /** @param {number} value */
  const yOf = (value) => bottom - up.scale(value) * (bottom - top);

  const xMarks = across.marks.map((mark) => [
    svg('path', { class: 'axis', d: `M${xOf(mark)} ${bottom}v4` }),
    svg('text', { class: 'x', x: xOf(mark), y: bottom + 16 }, mark),
  ]);
  const yMarks = up.marks.map((mark) => [
    svg('path', { class: 'grid', d: `M${left} ${yOf(mark)}H${right}` }),
    svg('text', { class: 'y', x: left - 6, y: yOf(mark) + 4 }, mark),
  ]);

  return svg(
    'svg',
    { class: 'chart', viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: 'img', 'aria-label': name },
    xMarks,
    yMarks,
    svg('path', { class: 'axis', d: `M${left} ${top}V${bottom}H${right}` }),
    svg('text', { x: (left + right) / 2, y: HEIGHT - 4, 'text-anchor': 'middle' }, across.title),
    svg('text', { x: 0, y: 12 }, up.title),
    plot((x, y) => [xOf(x), yOf(y)]),
  );
}

/**
 * An axis from 0 on, whose marks are a round step apart.
 * @param {string} title
 * @param {number} most
 * @param {number} leastStep
 * @returns {Axis}
 */
function linearAxis(title, most, leastStep) {
  const rough = Math.max(leastStep, most / MAX_STEPS);
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = power * ([1, 2, 5].find((digit) => digit * power >= rough) ?? 10);

  const steps = Math.max(1, Math.ceil(most / step));
  const marks = Array.from({ length: steps + 1 }, (_, n) => Number((n * step).toPrecision(2)));
  return { title, marks, scale: (value) => value / (steps * step) };
}

/**
 * @param {string} title
 * @param {number} least
 * @param {number} most
 * @param {number[]} marks Those outside the range are left out.
 * @returns {Axis}
 */
function logarithmicAxis(title, least, most, marks) {
  return {
    title,
    marks: marks.filter((mark) => mark >= least && mark <= most),
    scale: (value) => Math.log(value / least) / Math.log(most / least),
  };
}

/**
 * A bar for each number of links.
 * @param {number[]} degrees
 */
function histogram(degrees) {
  const groups = Map.groupBy(degrees, (degree) => degree);
  const highest = Math.max(...[...groups.values()].map(({ length }) => length));

  // Each degree gets a slot, so the first and the last bar are within the plot.
  const most = Math.max(...degrees);
  const slots = Array.from({ length: most + 1 }, (_, degree) => degree);
  const every = Math.ceil(slots.length / 12);
  /** @type {Axis} */
  const across = {
    title: 'links',
    marks: slots.filter((degree) => degree % every === 0),
    scale: (degree) => (degree + 0.5) / slots.length,
  };

  return chart('Members by number of links', across, linearAxis('members', highest, 1), (at) =>
    [...groups].map(([degree, { length }]) => {
      const [x, y] = at(degree - 0.4, length);
      const [right, bottom] = at(degree + 0.4, 0);
      return svg('rect', { x, y, width: right - x, height: bottom - y });
    }),
  );
}

/**
 * The share of members with at least k links. A power law is a straight line on these axes.
 * @param {number[]} degrees Positive ones, in rising order.
 */
function distribution(degrees) {
  const most = Math.max(...degrees);
  const oneMember = 1 / degrees.length;
  const across = logarithmicAxis('links', 1, Math.max(10, most), [1, 3, 10, 30, 100, 300, 1000]);
  const shares = [1, 0.3, 0.1, 0.03, 0.01, 0.003, 0.001];
  const up = logarithmicAxis('share of members with at least this many', oneMember, 1, shares);

  // The line ends where the law gives less than one member, or at the member with the most links.
  const law = fitPowerLaw(degrees);
  const tailShare = shareFrom(law.least, degrees);
  const end = Math.min(most, law.degreeAt(oneMember / tailShare));

  const drawn = chart('Degree distribution', across, up, (at) => {
    const line = `M${at(law.least, tailShare)}L${at(end, tailShare * law.shareFrom(end))}`;
    const points = [...new Set(degrees)].map((degree) => at(degree, shareFrom(degree, degrees)));
    return [
      svg('path', { class: 'fit', d: line }),
      points.map(([cx, cy]) => svg('circle', { cx, cy, r: 3 })),
    ];
  });
  return [drawn, note(`Fits P(k) ∝ k^−${law.exponent.toFixed(2)} for ${law.least} or more links.`)];
}

/** @param {number[]} degrees The number of links of each member. */
export function degreeChart(degrees) {
  const linked = degrees.filter((degree) => degree > 0).sort((a, b) => a - b);
  if (linked.length === 0) return [note('No links yet.')];
  if (linked.length >= MIN_FITTED) return distribution(linked);

  return [histogram(degrees), note(`Fitting a power law needs ${MIN_FITTED} members.`)];
}

/**
 * The number of members that had a message, by time.
 * @param {number[]} times The milliseconds of each arrival, in rising order.
 * @param {number} members
 */
export function spreadChart(times, members) {
  const across = linearAxis('ms after the first', times.at(-1) ?? 0, 0.1);
  const up = linearAxis('members reached', members, 1);

  return chart('Members reached over time', across, up, (at) => {
    const corners = times.flatMap((time, before) => [at(time, before), at(time, before + 1)]);
    return svg('path', { class: 'line', d: `M${corners.join('L')}` });
  });
}
