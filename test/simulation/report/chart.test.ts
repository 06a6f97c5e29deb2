import t from 'tap'
import { plot, plotSVG } from '../../../simulation/report/chart.js'

const curve = [
  [0, 0],
  [10, 0.5],
  [20, 1],
] as const

t.test('a text chart shows the curve', async (t) => {
  t.strictSame(plot(curve, 'linear', 8, 2).split('\n'), [
    '100 % │       █',
    '      │   █████',
    '  0 % ├───────┬',
    '      0     20 ms',
  ])
  t.equal(
    plot(
      [
        [0, 0],
        [10, 0.25],
      ],
      'linear',
      10,
      1,
    ).split('\n')[0],
    '100 % │         ▂',
  )
  t.equal(plot([], 'linear'), '')
})

t.test('an SVG chart has the curve, its scale and an escaped title', async (t) => {
  const picture = plotSVG(curve, 'linear', 'a < b & c', 248, 196)
  t.match(picture, 'points="48.0,148.0 124.0,98.0 200.0,48.0"')
  t.match(picture, '>a &lt; b &amp; c</text>')
  t.match(picture, '>20 ms</text>')
})

/** A latency distribution with a long tail, in which half of the peers are reached within 1 ms. */
const latencies = [
  [0, 0],
  [0.5, 0.01],
  [1, 0.5],
  [645, 1],
] as const

t.test('a logarithmic chart shows both the first millisecond and the tail', async (t) => {
  t.strictSame(plot(latencies, 'logarithmic', 32, 2).split('\n'), [
    '100 % │                              ██',
    '      │       █████████████████████████',
    '  0 % ├───────┬───────┬───────┬───────┬',
    '    0.1 ms   1 ms   10 ms   100 ms   1 s',
  ])
  const picture = plotSVG(latencies, 'logarithmic', '', 496, 196)
  t.match(picture, 'points="48.0,148.0 117.9,147.0 148.0,98.0 429.0,48.0"')
  t.match(picture, 'x="348.0" y="166" text-anchor="middle">100 ms<')
})

t.test('a logarithmic axis has round labels for any time range', async (t) => {
  const labels = (firstMs: number, lastMs: number): string[] | undefined => {
    const points = [firstMs, lastMs].map((ms) => [ms, 1] as const)
    return plot(points, 'logarithmic')
      .split('\n')
      .at(-1)
      ?.match(/[\d.]+ m?s/g)
      ?.slice()
  }
  t.strictSame(labels(1_900, 2_400), ['1 s', '2 s', '5 s'])
  t.strictSame(labels(10, 10), ['5 ms', '10 ms'])
  t.strictSame(labels(0, 0.001), ['0.0005 ms', '0.001 ms'])
  t.strictSame(labels(0.3, 60_000), ['0.1 ms', '1 ms', '10 ms', '100 ms', '1 s', '10 s', '100 s'])
  t.notMatch(plotSVG([[0, 1]], 'logarithmic', ''), 'NaN')
})
