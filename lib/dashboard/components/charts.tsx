import { useEffect, useRef, useState } from 'preact/hooks'
import UPlot from 'uplot'
import { sampleFields, type Sample } from '../../http/live/protocol.js'
import { formatBytes, formatTime, formatLag, formatRate } from '../data/format.js'
import { useFeed } from '../data/hooks.js'
import { Panel } from './text.js'

/** A line in a chart, drawn from one field of the samples. */
interface Series {
  /** The index of this series' field within a sample. Index 0 is the time. */
  readonly field: number
  readonly title: string
  /** The name of a CSS variable defined in style.css. */
  readonly colour: string
}

const trafficSeries: readonly Series[] = [
  { field: sampleFields.indexOf('news'), title: 'broadcast', colour: '--line-1' },
  { field: sampleFields.indexOf('repair'), title: 'repair', colour: '--line-2' },
  { field: sampleFields.indexOf('liveness'), title: 'heartbeats', colour: '--line-3' },
  { field: sampleFields.indexOf('work'), title: 'calls', colour: '--line-4' },
]
const lagSeries: readonly Series[] = [
  { field: sampleFields.indexOf('lag99'), title: 'p99', colour: '--line-2' },
  { field: sampleFields.indexOf('lag50'), title: 'p50', colour: '--line-1' },
]
const throughputSeries: readonly Series[] = [
  { field: 2, title: 'done', colour: '--line-3' },
  { field: 3, title: 'failed', colour: '--line-2' },
]

/**
 * The allowed intervals between a chart's horizontal grid lines. They are integers, because fractions would give
 * several lines the same rounded label.
 */
const valueAxisSteps = Array.from({ length: 13 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat()
const timeAxisStepSeconds = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_800, 3_600, 21_600, 86_400]

/** A chart of the bytes that this peer sends, by traffic class. */
export function TrafficChart() {
  const { history } = useFeed('history', 'status').mirror
  return (
    <Chart title="Outbound traffic" unit="per second" lines={trafficSeries} format={formatBytes} history={history} />
  )
}

/** A chart of the latency from `set` on a key's owner until the key arrives at this peer. */
export function LagChart() {
  const { history } = useFeed('history', 'status').mirror
  return (
    <Chart
      title="Update lag"
      unit="from remote write to arrival"
      lines={lagSeries}
      format={formatLag}
      history={history}
    />
  )
}

/** A chart of the completed and failed attempts per second for one job name (see `JobSample`). */
export function ThroughputChart({ name }: { readonly name: string }) {
  const history = useFeed('history').jobSamples.get(name) ?? []
  return (
    <Chart
      title="Throughput"
      unit="attempts per second"
      lines={throughputSeries}
      format={formatRate}
      history={history}
    />
  )
}

interface ChartProps {
  readonly title: string
  readonly unit: string
  readonly lines: readonly Series[]
  readonly format: (value: number) => string
  readonly history: readonly Sample[]
}

function Chart({ title, unit, lines, format, history }: ChartProps) {
  const container = useRef<HTMLDivElement>(null)
  const plot = useRef<UPlot | null>(null)
  const [hoveredIndex, setHoveredIndex] = useState<number | null>(null)
  const theme = useThemeVersion()
  useEffect(() => {
    const { current } = container
    if (!current) return undefined
    const options = buildPlotOptions(current, lines, format, setHoveredIndex)
    const made = new UPlot(options, toPlotData(history, lines), current)
    plot.current = made
    const observer = new ResizeObserver(() => made.setSize(plotSize(current)))
    observer.observe(current)
    return () => {
      observer.disconnect()
      made.destroy()
    }
  }, [lines, format, theme])
  useEffect(() => plot.current?.setData(toPlotData(history, lines)), [history, lines])
  const sample = hoveredIndex === null ? history.at(-1) : history[hoveredIndex]
  const values = lines.map(({ field, title: name, colour }) => {
    const value = sample?.[field]
    return { name, colour, text: typeof value === 'number' ? format(value) : '–' }
  })
  const ariaSummary = values.map(({ name, text }) => `${name} ${text}`).join(', ')
  return (
    <Panel title={title} className="chart" note={hoveredIndex === null || !sample ? unit : formatTime(sample[0] ?? 0)}>
      <div class="legend">
        {values.map(({ name, colour, text }) => (
          <span key={name}>
            <i class={`swatch ${colour.slice(2)}`} />
            {name} <b>{text}</b>
          </span>
        ))}
      </div>
      <div
        class="plot"
        ref={container}
        role="img"
        aria-label={`${title}, ${unit}, over the last few minutes: ${ariaSummary}`}
      />
    </Panel>
  )
}

/** Returns a number that changes whenever the color theme does, so that uPlot can redraw the chart. */
function useThemeVersion(): number {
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

function buildPlotOptions(
  container: HTMLElement,
  lines: readonly Series[],
  format: ChartProps['format'],
  onHover: (index: number | null) => void,
): UPlot.Options {
  const style = getComputedStyle(document.documentElement)
  // A canvas needs a concrete color, and `light-dark()` in a variable is only resolved in an element's computed style.
  const colour = (name: string): string => {
    container.style.color = `var(${name})`
    return getComputedStyle(container).color
  }
  const axis = { stroke: colour('--faint'), font: `11px ${style.fontFamily}`, ticks: { show: false } }
  const grid = { stroke: colour('--rule'), width: 1 }
  return {
    ...plotSize(container),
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
        incrs: timeAxisStepSeconds,
        values: (_, times) => times.map((at) => formatTime(at * 1e3)),
      },
      {
        ...axis,
        grid,
        size: 58,
        space: 26,
        incrs: valueAxisSteps,
        values: (_, values) => values.map((value) => (value === 0 ? '0' : format(value))),
      },
    ],
    series: [
      {},
      ...lines.map(({ colour: name }) => ({
        stroke: colour(name),
        width: 1.5,
        spanGaps: false,
        points: { show: false, filter: findIsolatedSamples, size: 4, fill: colour(name) },
      })),
    ],
    hooks: { setCursor: [({ cursor: { idx } }) => onHover(idx ?? null)] },
  }
}

/** Returns the indices of samples that have a gap on both sides. A line can't show them, so they are drawn as dots. */
function findIsolatedSamples({ data }: UPlot, series: number): number[] {
  const has = (at: number): boolean => typeof data[series]?.[at] === 'number'
  return [...data[0].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1))
}

function plotSize(container: HTMLElement): { width: number; height: number } {
  return { width: Math.max(120, container.clientWidth), height: Math.max(80, container.clientHeight) }
}

function toPlotData(history: readonly Sample[], lines: readonly Series[]): UPlot.AlignedData {
  const column = (field: Series['field']): (number | null)[] => history.map((sample) => sample[field] ?? null)
  const times = column(0).map((at) => (at ?? 0) / 1_000)
  return [times, ...lines.map(({ field }) => column(field))]
}
