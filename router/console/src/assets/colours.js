// @ts-check
/** The colour of a group, which is the same on every page and in every diagram. */

/** Well-separated hues for the first groups. Later groups step around the colour wheel by the golden angle. */
const HUES = [260, 50, 170, 350, 95, 300, 140, 25, 220, 325];

/** @param {number} group */
export function colour(group) {
  const at = group - 1;
  const round = Math.floor(at / HUES.length) % 3;
  const hue = at < HUES.length ? HUES[at] : (group * 137.508) % 360;
  // Perceived lightness does not depend on the hue, so white labels are readable on every colour.
  return `oklch(${[0.57, 0.65, 0.49][round]} 0.15 ${hue.toFixed(0)})`;
}
