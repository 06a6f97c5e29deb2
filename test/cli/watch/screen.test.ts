import t from 'tap'
import { renderLine } from '../../../lib/cli/top/style.js'
import { renderFrame, type FrameSpec } from '../../../lib/cli/watch/screen.js'
import type { Film } from '../../../simulation/watch/film.js'
import { madeUpFilm } from '../../simulation/fixtures/films.js'

/** Renders a frame for an 80×24 terminal, minus the heading and the footer. Long lines are not truncated. */
function frame(film: Film, shot: Partial<FrameSpec> = {}): string[] {
  const lines = renderFrame({ film, atMs: 500, caption: 1, firstCaption: 0, columns: 80, rows: 21, ...shot })
  return lines.map((line) => renderLine(line, Infinity, false))
}

t.test('a small cluster gets numbered cells, and captions show the elapsed time', async (t) => {
  t.strictSame(frame(madeUpFilm(5)), [
    '',
    '[· 0]  ● 1   ● 2   ● 3   ● 4',
    '',
    ' · waiting: 1              ● reached: 4',
    '',
    '   0.0 ms   It begins.',
    '   500 ms > One waits.',
  ])
})

t.test('an 80×24 terminal shows one cell for each of 1,000 peers, even with gauges or a partition', async (t) => {
  const { states, groups } = madeUpFilm(1_000)
  const more = { states: [...states, ...['a', 'b', 'c'].map((label) => ({ glyph: '?', tone: 'dim' as const, label }))] }
  const gauges = [0, 1, 2, 3].map((peer) => ({ peer, label: 'phi', max: 8, decimals: 1, samples: [[9, 4] as const] }))
  const sides = [groups[0]!.slice(0, 334), groups[0]!.slice(334)]
  for (const [changes, shows] of [
    [{ gauges }, 'phi             ███████░░░░░░░ 4.0'],
    [{ groups: sides, healedMs: 900 }, 'network cut'],
  ] as const) {
    const lines = frame(madeUpFilm(1_000, { ...more, ...changes }))
    t.ok(lines.length <= 21 && lines.every(({ length }) => length < 80))
    t.equal(
      lines
        .filter((line) => /^ [·●]+$/.test(line))
        .join('')
        .replaceAll(' ', '').length,
      1_000,
    )
    t.match(lines.join('\n'), shows)
    t.match(lines.at(-1), '> One waits.')
  }
})

t.test('a cell that represents several peers shows the least common state', async (t) => {
  const text = frame(madeUpFilm(5_000)).join('\n')
  t.match(text, /^ ·●+$/m)
  t.match(text, /each cell represents \d peers/)
})

t.test('the caption stays visible on a tiny screen', async (t) => {
  for (const rows of [1, 3, 8]) {
    for (const columns of [1, 20, 40]) {
      const lines = frame(madeUpFilm(100), { rows, columns })
      t.ok(lines.length <= rows && lines.at(-1)?.endsWith('waits.'), `${columns}×${rows}`)
    }
  }
})
