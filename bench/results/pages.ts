/** Writes bench/RESULTS.md and the figures of README.md, both from the same results. */
import { compareWithRivals, levelTimesMax } from '../lib/figure.js'
import { rivals, type Rival } from '../lib/rivals.js'
import type { Sample } from '../lib/sample.js'
import { writeComparison, writeNumber, writeSample } from '../lib/table.js'
import { rows, type Row } from './rows.js'
import type { Result, Results } from './stored.js'

const begin = '<!-- figures: written by npm run bench -->'
const end = '<!-- end of figures -->'

type Measured = Row & Result

/** The text of bench/RESULTS.md. */
export function writePage(results: Results): string {
  const all = measured(results)
  const lost = all.filter(({ figure }) => figure && compareWithRivals(figure)?.result === 'behind')
  const origins = grouped(all, ({ commit, machine }) => `commit ${commit}; ${machine}`)
  const head = ['row', 'script and part', 'samples', 'began, UTC', 'load average', 'cores in use before, after']
  const usedRivals = grouped(all, ({ rival }) => rival).map(([, [first]]) => rivalOf(first))
  return `# Results

\`npm run bench\` writes this page. Each row compares telepathine with one rival in the same run. The ratio is the
result: the figures themselves change with the machine.
${remarks(all)}
${figures(all, writeSample)}

${tally(all)}
Some workloads have several rows, and so count several times.

## What the losses buy

${listOf(lost, 'buys') || 'No row is lost.'}

## What differs

${listOf(all, 'differs')}

## Method

All sides are real processes. Unless a note says otherwise, they talk over loopback, and values have 100 bytes.
Servers share the cores with their clients; on a machine of their own they would add a trip over the network instead.
The sides take turns, so that other load affects them alike. A cell is the median of its samples, with their extremes.
*Level* means that the medians differ by at most ${levelTimesMax} times, and that one lies within the extremes of the
other.

Our side runs bundled, as in the package. No side encrypts. All use the same Node.js, although Graphile Worker and Keyv
ask for version 22 or later.

${origins.map(([origin, same]) => originOf(origin, same, all)).join('\n')}

${table(head, all.map(methodOf))}

The load average is that of the minute before a row, so it includes the previous row. The last column shows other
programs alone, for one second each. \`npm run bench -- <row>\` repeats a row. The scripts have more rivals and figures,
with further losses: [PROFILES.md](PROFILES.md) lists them.

${usedRivals.join('\n')}
`
}

/** Replaces the text between the two marks in README.md. */
export function withFigures(readme: string, results: Results): string {
  const [from, to] = [readme.indexOf(begin), readme.indexOf(end)]
  if (from < 0 || to < from) throw new Error(`README.md must have the marks ${begin} and ${end}`)
  const shown = measured(results).filter(({ isInReadme }) => isInReadme)
  const text = `${figures(shown, (sample) => writeNumber(sample.median))}\n${remarks(shown)}`
  return `${readme.slice(0, from + begin.length)}\n${text}${readme.slice(to)}`
}

function measured(results: Results): Measured[] {
  return rows.flatMap((row) => {
    const result = results[row.id]
    return result === undefined ? [] : [{ ...row, ...result }]
  })
}

function figures(all: readonly Measured[], write: (sample: Sample) => string): string {
  const cells = all.map(({ words, rival, figure, failure }) => {
    const [{ title }, theirs] = [rivals[rival], figure?.rivals?.[rival]]
    if (figure?.ours === undefined || theirs === undefined) return [words, '', title, `not measured: ${failure}`]
    const unit = figure.unit === '1/s' ? 'a second' : figure.unit
    return [words, `${write(figure.ours)} ${unit}`, `${title}: ${write(theirs)} ${unit}`, writeComparison(figure)]
  })
  return table(['', 'telepathine', 'rival', 'better'], cells)
}

function tally(all: readonly Measured[]): string {
  const stands = all.flatMap(({ figure }) => (figure && compareWithRivals(figure)?.result) ?? [])
  const [ahead, level, behind] = ['ahead', 'level', 'behind'].map(
    (kind) => stands.filter((each) => each === kind).length,
  )
  return `Of all ${stands.length} measured rows, telepathine wins ${ahead}, is level in ${level} and loses ${behind}.`
}

function remarks(all: readonly Measured[]): string {
  return [...new Set(all.flatMap(({ remark }) => remark ?? []))].map((remark) => `\n${remark}\n`).join('')
}

/** Names the rows unless all have the same origin, which is so after one whole run. */
function originOf(origin: string, same: readonly Measured[], all: readonly Measured[]): string {
  const which = same.length === all.length ? 'All rows' : same.map(({ id }) => `\`${id}\``).join(', ')
  return `- ${which}: ${origin}.`
}

function methodOf({ id, script, part, figure, date, load }: Measured): string[] {
  const loads = load ? [String(load.average), `${load.busy.join(' %, ')} %`] : ['not recorded', 'not recorded']
  const time = date.slice(0, 16).replace('T', ' ')
  return [`\`${id}\``, `\`${script}.ts ${part}\``, String(figure?.ours?.count ?? 0), time, ...loads]
}

function rivalOf({ rival, versions }: Measured): string {
  const { title, how }: Rival = rivals[rival]
  return `- **${title}**: ${[versions, how].filter(Boolean).join('; ')}.`
}

/** Rows with the same sentence share an item. */
function listOf(some: readonly Measured[], kind: 'differs' | 'buys'): string {
  return grouped(some, (row) => row[kind])
    .map(([text, same]) => `- **${wordsOf(same)}.** ${text}`)
    .join('\n')
}

function wordsOf([{ words, group }, ...others]: readonly [Measured, ...Measured[]]): string {
  if (others.length === 0) return words
  if (group === undefined) throw new Error(`the note of "${words}" must have a group, because other rows share it`)
  return group
}

function grouped(all: readonly Measured[], keyOf: (row: Measured) => string): [string, [Measured, ...Measured[]]][] {
  const keys = [...new Set(all.map(keyOf))]
  return keys.map((key) => [key, all.filter((row) => keyOf(row) === key) as [Measured, ...Measured[]]])
}

function table(head: readonly string[], cells: readonly (readonly string[])[]): string {
  const lines = [head, head.map(() => '---'), ...cells]
  return lines.map((line) => `| ${line.map((cell) => cell.replaceAll('|', '\\|')).join(' | ')} |`).join('\n')
}
