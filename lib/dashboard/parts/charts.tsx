import { useEffect, useRef, useState } from 'preact/hooks'
import UPlot from 'uplot'
import { sampleFields, type Sample } from '../../http/live/protocol.js'
import { bytes, clock, lagged, rate } from '../data/format.js'
import { useFeed } from '../data/hooks.js'
import { Panel } from './text.js'

/** A line of a chart, drawn from one field of the samples. */
interface Line {
  /** The index of the series' field in a sample. The first field is the time. */
  readonly field: number
  readonly title: string
  /** A CSS variable of style.css. */
  readonly colour: string
}

const traffic: readonly Line[] = [
  { field: sampleFields.indexOf('news'), title: 'broadcast', colour: '--line-1' },
  { field: sampleFields.indexOf('repair'), title: 'repair', colour: '--line-2' },
  { field: sampleFields.indexOf('liveness'), title: 'heartbeats', colour: '--line-3' },
  { field: sampleFields.indexOf('work'), title: 'calls', colour: '--line-4' },
]
const lag: readonly Line[] = [
  { field: sampleFields.indexOf('lag99'), title: 'p99', colour: '--line-2' },
  { field: sampleFields.indexOf('lag50'), title: 'p50', colour: '--line-1' },
]
const throughput: readonly Line[] = [
  { field: 2, title: 'done', colour: '--line-3' },
  { field: 3, title: 'failed', colour: '--line-2' },
]

/** Distances between the lines of a grid. Fractions would give several lines the same rounded label. */
const valueSteps = Array.from({ length: 13 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat()
const secondSteps = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_800, 3_600, 21_600, 86_400]

/** The bytes that this peer sends, by traffic class. */
export function Traffic() {
  const { history } = useFeed('history', 'status').mirror
  return <Chart title="Outbound traffic" unit="per second" lines={traffic} format={bytes} history={history} />
}

/** The time from `set` at the owner of a key until the key arrives here. */
export function Lag() {
  const { history } = useFeed('history', 'status').mirror
  return <Chart title="Update lag" unit="from remote write to arrival" lines={lag} format={lagged} history={history} />
}

/** The attempts that the workers of a job name end; see `JobSample`. */
export function Throughput({ name }: { readonly name: string }) {
  const history = useFeed('history').jobSamples.get(name) ?? []
  return <Chart title="Throughput" unit="attempts per second" lines={throughput} format={rate} history={history} />
}

interface ChartProps {
  readonly title: string
  readonly unit: string
  readonly lines: readonly Line[]
  readonly format: (value: number) => string
  readonly history: readonly Sample[]
}

function Chart({ title, unit, lines, format, history }: ChartProps) {
  const place = useRef<HTMLDivElement>(null)
  const plot = useRef<UPlot | null>(null)
  const [pointed, setPointed] = useState<number | null>(null)
  const theme = useTheme()
  useEffect(() => {
    const { current } = place
    if (!current) return undefined
    const options = optionsFor(current, lines, format, setPointed)
    const made = new UPlot(options, dataOf(history, lines), current)
    plot.current = made
    const observer = new ResizeObserver(() => made.setSize(sizeOf(current)))
    observer.observe(current)
    return () => {
      observer.disconnect()
      made.destroy()
    }
  }, [lines, format, theme])
  useEffect(() => plot.current?.setData(dataOf(history, lines)), [history, lines])
  const sample = pointed === null ? history.at(-1) : history[pointed]
  const values = lines.map(({ field, title: name, colour }) => {
    const value = sample?.[field]
    return { name, colour, text: typeof value === 'number' ? format(value) : '–' }
  })
  const spoken = values.map(({ name, text }) => `${name} ${text}`).join(', ')
  return (
    <Panel title={title} className="chart" note={pointed === null || !sample ? unit : clock(sample[0] ?? 0)}>
      <div class="legend">
        {values.map(({ name, colour, text }) => (
          <span key={name}>
            <i class={`swatch ${colour.slice(2)}`} />
            {name} <b>{text}</b>
          </span>
        ))}
      </div>
      <div class="plot" ref={place} role="img" aria-label={`${title}, ${unit}, over the last few minutes: ${spoken}`} />
    </Panel>
  )
}

/** Changes whenever the colours do. uPlot has to draw the chart again then. */
function useTheme(): number {
  const [count, setCount] = useState(0)
  useEffect(() => {
    const changed = (): void => setCount((n) => n + 1)
    const preference = matchMedia('(prefers-color-scheme: dark)')
    preference.addEventListener('change', changed)
    const observer = new MutationObserver(changed)
    observer.observe(document.documentElement, { attributes: true, attributeFilter: ['data-theme'] })
    return () => {
      preference.removeEventListener('change', changed)
      observer.disconnect()
    }
  }, [])
  return count
}

function optionsFor(
  place: HTMLElement,
  lines: readonly Line[],
  format: ChartProps['format'],
  point: (index: number | null) => void,
): UPlot.Options {
  const style = getComputedStyle(document.documentElement)
  // a canvas needs the colour itself, and only an element's computed style resolves a variable with light-dark()
  const colour = (name: string): string => {
    place.style.color = `var(${name})`
    return getComputedStyle(place).color
  }
  const axis = { stroke: colour('--faint'), font: `11px ${style.fontFamily}`, ticks: { show: false } }
  const grid = { stroke: colour('--rule'), width: 1 }
  return {
    ...sizeOf(place),
    pxAlign: 0,
    padding: [8, 26, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { size: 6 } },
    scales: { y: { range: (_, __, max) => [0, Math.max(max * 1.1, 1)] } },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 24,
        space: 60,
        incrs: secondSteps,
        values: (_, times) => times.map((at) => clock(at * 1e3)),
      },
      {
        ...axis,
        grid,
        size: 58,
        space: 26,
        incrs: valueSteps,
        values: (_, values) => values.map((value) => (value === 0 ? '0' : format(value))),
      },
    ],
    series: [
      {},
      ...lines.map(({ colour: name }) => ({
        stroke: colour(name),
        width: 1.5,
        spanGaps: false,
        points: { show: false, filter: loneSamples, size: 4, fill: colour(name) },
      })),
    ],
    hooks: { setCursor: [({ cursor: { idx } }) => point(idx ?? null)] },
  }
}

/** The indices of the samples between two gaps. A line does not show them, so they get a dot. */
function loneSamples({ data }: UPlot, series: number): number[] {
  const has = (at: number): boolean => typeof data[series]?.[at] === 'number'
  return [...data[0].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1))
}

function sizeOf(place: HTMLElement): { width: number; height: number } {
  return { width: Math.max(120, place.clientWidth), height: Math.max(80, place.clientHeight) }
}

function dataOf(history: readonly Sample[], lines: readonly Line[]): UPlot.AlignedData {
  const column = (field: Line['field']): (number | null)[] => history.map((sample) => sample[field] ?? null)
  const times = column(0).map((at) => (at ?? 0) / 1_000)
  return [times, ...lines.map(({ field }) => column(field))]
}
