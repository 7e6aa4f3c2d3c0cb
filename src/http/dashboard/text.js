// Times, numbers and users' text, as the page shows them.

/** @type {Intl.DateTimeFormatOptions} */
const TIME = { hour: '2-digit', minute: '2-digit', second: '2-digit', timeZoneName: 'short' };
const CLOCK = new Intl.DateTimeFormat('en-GB', { ...TIME, fractionalSecondDigits: 3 });
const DATE = new Intl.DateTimeFormat('en-GB', {
  ...TIME,
  day: 'numeric',
  month: 'short',
  year: 'numeric',
});
const LETTERS = new Intl.Segmenter();

const UNITS = [
  { name: 'd', seconds: 86_400 },
  { name: 'h', seconds: 3600 },
  { name: 'min', seconds: 60 },
];

/** The characters that show nothing or look like a space, and the sign that stands for a space. */
const UNSEEN = /[\s\p{Cc}\p{Default_Ignorable_Code_Point}␣]/u;
/** One character, or a whole emoji. Such characters are a visible part of an emoji, as in ❤️. */
const SYMBOL = /\p{RGI_Emoji}|./gsv;
/** The characters that change the direction of the text after them. */
const DIRECTIONS = /[\u202a-\u202e\u2066-\u2069]/g;

/**
 * @param {Intl.DateTimeFormat} format
 * @param {string | number | null} time
 */
function formatTime(format, time) {
  const date = new Date(time ?? Number.NaN);
  return Number.isNaN(date.getTime()) ? '–' : format.format(date);
}

/**
 * The time of day in the browser's zone, such as `13:06:43.066 CET`.
 * @param {string | number} time
 */
export function clock(time) {
  return formatTime(CLOCK, time);
}

/** @param {string | number | null} time */
export function dateAndTime(time) {
  return formatTime(DATE, time);
}

/**
 * A duration in the greatest unit of which it has two, such as `90 s` or `3 min`.
 * @param {number} milliseconds
 */
export function duration(milliseconds) {
  const seconds = Math.max(0, milliseconds / 1000);
  const unit = UNITS.find((unit) => seconds >= 2 * unit.seconds) ?? { name: 's', seconds: 1 };
  return `${Math.floor(seconds / unit.seconds)} ${unit.name}`;
}

/** @param {number} time */
export function ago(time) {
  return `${duration(Date.now() - time)} ago`;
}

/** @param {number} microseconds */
export function milliseconds(microseconds) {
  return `${(microseconds / 1000).toFixed(2)} ms`;
}

/**
 * A number with its noun, such as `3 links`.
 * @param {number} number
 * @param {string} one
 */
export function count(number, one, many = `${one}s`) {
  return `${number} ${number === 1 ? one : many}`;
}

/**
 * Cuts a text between two letters, and marks the cut. One letter may have many code units, as an
 * emoji does. The two units after the limit show whether a letter ends there.
 * @param {string} text
 * @param {number} limit In UTF-16 code units.
 */
export function shorten(text, limit) {
  if (text.length <= limit) return text;

  const firstLeftOut = LETTERS.segment(text.slice(0, limit + 2)).containing(limit);
  return `${text.slice(0, firstLeftOut?.index)}…`;
}

/** @param {string} character */
function escaped(character) {
  return `\\u{${character.codePointAt(0)?.toString(16)}}`;
}

/**
 * A user's text that cannot reverse the text beside it.
 * @param {string} text
 */
export function inOneDirection(text) {
  return text.replace(DIRECTIONS, escaped);
}

/**
 * Replaces each character that cannot be seen by one that can.
 * @param {string} text
 */
function revealed(text) {
  if (!UNSEEN.test(text)) return text;

  return text.replace(SYMBOL, (symbol) => {
    const isEmoji = [...symbol].length > 1;
    if (isEmoji || !UNSEEN.test(symbol)) return symbol;
    return symbol === ' ' ? '␣' : escaped(symbol);
  });
}

/**
 * The name of a key, lock or topic, such that names that differ in spaces look different. Words
 * with single spaces stay as they are. Any other name is quoted, with `␣` for each space.
 * @param {string} name
 */
export function distinct(name) {
  const isPlain = name.split(' ').every((word) => word !== '' && revealed(word) === word);
  return isPlain && !name.startsWith('"') ? name : revealed(JSON.stringify(name));
}
