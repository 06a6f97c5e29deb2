import { compareWithRivals, type Figure } from './figure.js'
import type { Result } from './page.js'
import { rivals, type RivalName } from './rivals.js'
import { writeNumber } from './table.js'

/** Figures in README.md, in this order. */
const shown: readonly (readonly [bench: string, figure: string])[] = [
  ['spread', 'start until all 8 know each other'],
  ['spread', 'set until the last of 60 knows'],
  ['death', 'SIGKILL until the last of 7 survivors has peer:stop'],
  ['events', 'say to hear, to one subscriber'],
  ['calls', 'calls of 100 bytes, 64 at a time'],
  ['queue', 'durable jobs, each waited for'],
  ['keyspace', 'memory per key'],
  ['idle', 'private memory of each process'],
]

const begin = '<!-- figures: written by npm run bench -->'
const end = '<!-- end of figures -->'

/** Replaces the table between the two marks in README.md. It has only figures that were also measured for a rival. */
export function withFigures(readme: string, results: readonly Result[]): string {
  const [from, to] = [readme.indexOf(begin), readme.indexOf(end)]
  if (from < 0 || to < from) return readme
  const rows = shown.flatMap(([bench, name]) => {
    const figure = results.find((result) => result.bench === bench)?.figures.find((each) => each.name === name)
    return figure?.ours === undefined || bestRival(figure) === '' ? [] : [row(figure)]
  })
  const head = ['| figure | unit | ours | the best rival |', '| --- | --- | --- | --- |']
  return `${readme.slice(0, from + begin.length)}\n${[...head, ...rows].join('\n')}\n${readme.slice(to)}`
}

function row(figure: Figure): string {
  const { name, unit, ours } = figure
  return `| ${name} | ${unit} | ${writeNumber(ours?.median ?? NaN)} | ${bestRival(figure)} |`
}

/** Describes the best rival: its value, its name, and the comparison with ours. */
function bestRival(figure: Figure): string {
  const found = compareWithRivals(figure)
  if (found === undefined) return gaveUp(figure)
  const times = Number.isFinite(found.times) ? ` ${writeNumber(found.times)}×` : ''
  const who = {
    ahead: `(${found.rival}; ours is better${times})`,
    level: `(${found.rival}; level)`,
    behind: `**(${found.rival} is better${times})**`,
  }
  return `${writeNumber(found.theirs.median)} ${who[found.result]}`
}

/** If all rivals failed, describes the first failure. */
function gaveUp({ gaveUp: gone = {} }: Figure): string {
  const [first] = Object.entries(gone) as [RivalName, string | undefined][]
  return first?.[1] === undefined ? '' : `${first[1]} (${rivals[first[0]].title})`
}
