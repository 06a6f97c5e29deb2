import t from 'tap'
import {
  compareNames,
  formatBytes,
  formatLag,
  plural,
  formatRate,
  formatList,
  formatAge,
  formatDuration,
  escapeInvisible,
} from '../../../lib/dashboard/data/format.js'

/** Replaces narrow spaces by ordinary ones. */
function plain(text: string): string {
  return text.replaceAll('\u202f', ' ')
}

t.test('rounds sizes, rates and durations to a few digits', async (t) => {
  t.strictSame(
    [0, 999, 1_000, 1_234, 99_400, 999_400, 999_500, 2e12, 5e15].map((value) => plain(formatBytes(value))),
    ['0 B', '999 B', '1.0 kB', '1.2 kB', '99.4 kB', '999 kB', '1.0 MB', '2.0 TB', '5000 TB'],
  )
  t.strictSame([0, 0.25, 1.25, 12.4, 12_345].map(formatRate), ['0', '0.25', '1.3', '12', '12,345'])
  t.strictSame(
    [0.05, 9.94, 15, 1_500, 200_000].map((ms) => plain(formatDuration(ms))),
    ['0.1 ms', '9.9 ms', '15 ms', '1.5 s', '3 min 20 s'],
  )
  t.strictSame(
    [0, 1, 2.4, 15].map((ms) => plain(formatLag(ms))),
    ['<1 ms', '1 ms', '2 ms', '15 ms'],
  )
  const second = 1_000
  t.strictSame(
    [-5, 59, 60, 3_600, 3_660, 90_000].map((s) => plain(formatAge(s * second))),
    ['0 s', '59 s', '1 min', '1 h', '1 h 1 min', '1 d 1 h'],
  )
})

t.test('pluralizes counts, truncates lists of names, and sorts names in natural order', async (t) => {
  t.equal(plural(1, 'peer'), '1 peer')
  t.equal(plural(2_000, 'peer'), '2,000 peers')
  t.strictSame(
    [formatList([]), formatList(['a']), formatList(['a', 'b', 'c']), formatList(['a', 'b', 'c', 'd', 'e'])],
    ['', 'a', 'a, b and c', 'a, b, c and 2 more'],
  )
  t.strictSame(['h10:2', 'h9:10', 'h9:9'].sort(compareNames), ['h9:9', 'h9:10', 'h10:2'])
})

t.test('escapes invisible characters and leaves all others unchanged', async (t) => {
  t.equal(
    escapeInvisible('a\u202eb\u0000\n\u200b\ufeff\u2066'),
    String.raw`a\u{202e}b\u{0}\u{a}\u{200b}\u{feff}\u{2066}`,
  )
  t.equal(escapeInvisible('grün <b>ß</b> 日本 👩‍🚀'.replace('\u200d', '')), 'grün <b>ß</b> 日本 👩🚀')
})
