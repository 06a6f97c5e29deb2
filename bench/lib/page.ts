import { compareWithRivals, levelTimesMax, meetsTarget, reasonOf, type Figure } from './figure.js'
import type { Machine } from './machine.js'
import { rivalNames, rivals, type Presence, type Rival, type RivalName } from './rivals.js'
import { markdown, writeNumber } from './table.js'

/** Figures of one benchmark, with their origin. */
export interface Result {
  bench: string
  about: string
  command: string
  date: string
  commit: string
  machine: Machine
  /** Duration of the benchmark. */
  seconds?: number
  figures: Figure[]
}

/** Content of bench/results.json. */
export interface Results {
  /** Rivals that the last run with `--rivals` found; undefined: there was no such run. */
  rivals: Record<RivalName, Presence> | undefined
  results: Result[]
}

/** Writes the text of bench/RESULTS.md. */
export function writePage({ rivals: found, results }: Results): string {
  return [
    '# Results',
    '',
    'Written by `npm run bench -- --rivals`. Real processes and sockets on loopback of one machine, which each section',
    'names. Compare only figures of one section.',
    '',
    'Each cell is the median of the repetitions, with its extremes. Sides are measured in turn in the same run where',
    'a repetition is short. *Beside the best rival* compares medians: `2.3× NATS` means that ours is 2.3 times better',
    'than the best of them; where a rival is better, it says **NATS wins**. *Level* means that the median of one lies',
    `within the extremes of the other, and that the medians differ by at most ${levelTimesMax} times.`,
    '',
    '*Floor* is the same task with plain sockets or a Map, without any library. Servers (NATS, Redis) share the cores',
    'with their clients. On a machine of their own, they would add a trip over the network instead.',
    '',
    '## In short',
    '',
    ...inShort(results),
    ...results.flatMap(section),
    ...(found === undefined ? [] : ['', '## The rivals', '', ...theRivals(found)]),
    '',
  ].join('\n')
}

function section({ bench, about, command, date, commit, machine, figures }: Result): string[] {
  const { cores, cpu, memoryBytes, node, system } = machine

  return [
    '',
    `## ${bench}: ${about}`,
    '',
    `\`${command}\`, ${date.slice(0, 16).replace('T', ' ')} UTC, commit ${commit};`,
    `${cores} cores of ${cpu}, ${Math.round(memoryBytes / 2 ** 30)} GB, ${system}, Node ${node}`,
    '',
    ...markdown(figures),
    ...remarks('Method:', figures, ({ note }) => note),
    ...remarks('Why ours is behind a rival or a target:', figures, reasonOf),
  ]
}

/** Lists each text once, with all figures that have it. */
function remarks(title: string, figures: readonly Figure[], textOf: (figure: Figure) => string | undefined): string[] {
  const texts = new Set(figures.flatMap((figure) => textOf(figure) ?? []))
  const items = [...texts].map((text) => {
    const names = figures.filter((figure) => textOf(figure) === text).map(({ name }) => `*${name}*`)
    return `- ${names.join('; ')}: ${text}`
  })
  return items.length === 0 ? [] : ['', title, '', ...items]
}

/** Summarises all comparisons, starting with those that a rival wins. */
function inShort(results: readonly Result[]): string[] {
  const all = results.flatMap(({ bench, figures }) => figures.map((figure) => ({ bench, figure })))
  const lines = (wanted: 'ahead' | 'level' | 'behind'): string[] =>
    all.flatMap(({ bench, figure }) => {
      const found = compareWithRivals(figure)
      if (found?.result !== wanted || figure.ours === undefined) return []
      const { rival, times, theirs } = found
      const size = (value: number): string => `${writeNumber(value)} ${figure.unit}`
      const by = wanted === 'level' || !Number.isFinite(times) ? '' : `, ${writeNumber(times)}×`
      return [`- ${bench}: ${figure.name}: ours ${size(figure.ours.median)}, ${rival} ${size(theirs.median)}${by}`]
    })
  const missed = all.flatMap(({ bench, figure }) =>
    meetsTarget(figure) === false ? [`- ${bench}: ${figure.name}`] : [],
  )
  const part = (title: string, items: string[]): string[] => (items.length === 0 ? [] : [title, '', ...items, ''])
  return [
    ...part('**Where a rival wins:**', lines('behind')),
    ...part('**Level with the best rival:**', lines('level')),
    ...part('**Ahead of every rival measured:**', lines('ahead')),
    ...part('**Own targets missed** (known reasons are below the tables):', missed),
  ].slice(0, -1)
}

function theRivals(found: Readonly<Partial<Record<RivalName, Presence>>>): string[] {
  // the last run with rivals may have been before one was added
  return rivalNames.flatMap((name) => (found[name] === undefined ? [] : [theRival(name, found[name])]))
}

function theRival(name: RivalName, there: Presence): string {
  const { title, how }: Rival = rivals[name]
  if ('missing' in there) return `- **${title}** was left out: ${there.missing}`
  const versions = Object.entries(there.versions)
    .map(([part, version]) => `${part} ${version}`)
    .join(', ')
  return `- **${title}**: ${versions}${how === undefined ? '' : `; ${how}`}`
}
