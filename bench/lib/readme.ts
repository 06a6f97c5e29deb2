import { compareWithRivals, type Figure } from './figure.js'
import type { Result } from './page.js'
import { rivals, type RivalName } from './rivals.js'
import { writeNumber } from './table.js'

/** Figures in README.md: one for each feature, at the smallest size measured, whichever side wins. */
const shown: readonly (readonly [bench: string, figure: string, words: string])[] = [
  ['spread', 'set until the last of 8 knows', 'a change reaches all of 8 new peers, in 4 processes'],
  ['shared', 'an entry of a shared map until the last of 60 processes knows', 'a map entry reaches 60 processes'],
  ['events', 'say to hear, to one subscriber', 'events to one other process'],
  ['calls', 'calls of 100 bytes, one at a time', 'calls, one at a time'],
  ['queue', 'durable jobs, each waited for', 'durable jobs in a folder, 64 at a time'],
  ['once', 'a lock taken and released, 4 processes', 'locks taken and released by 4 processes'],
  ['socketio', 'broadcasts to the clients of three servers', 'Socket.IO broadcasts across 3 servers'],
  ['death', 'SIGKILL until the last of 7 survivors has peer:stop', '7 peers notice that the eighth has crashed'],
  ['keyspace', 'resident memory per key', 'resident memory for each key'],
]

const begin = '<!-- figures: written by npm run bench -->'
const end = '<!-- end of figures -->'

/** Replaces the text between the two marks in README.md. It has only figures that were also measured for a rival. */
export function withFigures(readme: string, results: readonly Result[]): string {
  const [from, to] = [readme.indexOf(begin), readme.indexOf(end)]
  if (from < 0 || to < from) return readme
  const rows = shown.flatMap(([bench, name, words]) => {
    const figure = results.find((result) => result.bench === bench)?.figures.find((each) => each.name === name)
    return figure === undefined ? [] : row(words, figure)
  })
  const lines = ['| | telepathine | best rival | better |', '| --- | --- | --- | --- |', ...rows, '', tally(results)]
  return `${readme.slice(0, from + begin.length)}\n${lines.join('\n')}\n${readme.slice(to)}`
}

function row(words: string, figure: Figure): string[] {
  const rival = rivalCells(figure)
  if (figure.ours === undefined || rival === undefined) return []
  return [`| ${[words, withUnit(figure.ours.median, figure), ...rival].join(' | ')} |`]
}

/** The best rival with its value, and the winner. If all rivals failed, the first failure. */
function rivalCells(figure: Figure): [rival: string, winner: string] | undefined {
  const found = compareWithRivals(figure)
  if (found === undefined) {
    const [[name, failure] = []] = Object.entries(figure.gaveUp ?? {}) as [RivalName, string | undefined][]
    return name === undefined || failure === undefined
      ? undefined
      : [`${rivals[name].title}: ${failure}`, 'telepathine']
  }
  const times = Number.isFinite(found.times) ? `, ${writeNumber(found.times)}×` : ''
  const winners = { ahead: `telepathine${times}`, level: 'neither', behind: `**${found.rival}${times}**` }
  return [`${found.rival}: ${withUnit(found.theirs.median, figure)}`, winners[found.result]]
}

function withUnit(value: number, { unit }: Figure): string {
  return `${writeNumber(value)} ${unit.replace(/^1?\/s$/, 'a second')}`
}

/** Counts all comparisons, so that a reader can judge the choice of rows. */
function tally(results: readonly Result[]): string {
  const all = results.flatMap(({ figures }) => figures.flatMap((figure) => compareWithRivals(figure)?.result ?? []))
  const [ahead, level, behind] = ['ahead', 'level', 'behind'].map((kind) => all.filter((each) => each === kind).length)
  return `Of all ${all.length} comparisons, telepathine wins ${ahead}, draws ${level} and loses ${behind}.`
}
