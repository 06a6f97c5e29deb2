import t from 'tap'
import { plot, svg } from '../../../simulation/report/chart.js'

const curve = [
  [0, 0],
  [10, 0.5],
  [20, 1],
] as const

t.test('a text chart shows the curve', async (t) => {
  t.strictSame(plot(curve, 8, 2).split('\n'), [
    '100 % │       █',
    '      │   █████',
    '  0 % └────────',
    '       0  20 ms',
  ])
  t.equal(
    plot(
      [
        [0, 0],
        [10, 0.25],
      ],
      10,
      1,
    ).split('\n')[0],
    '100 % │         ▂',
  )
  t.equal(plot([]), '')
})

t.test('an SVG chart has the curve, its scale and an escaped title', async (t) => {
  const picture = svg(curve, 'a < b & c', 248, 196)
  t.match(picture, 'points="48.0,148.0 124.0,98.0 200.0,48.0"')
  t.match(picture, '>a &lt; b &amp; c</text>')
  t.match(picture, '>20 ms</text>')
})
