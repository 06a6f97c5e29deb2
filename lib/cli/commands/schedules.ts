import type { Command } from 'commander'
import type { ScheduleRow } from '../../http/live/protocol.js'
import type { PeerAddress } from '../common/arguments.js'
import { type PeerCommandOptions, createClient, formatExamples, peerCommand } from '../common/peer-command.js'
import { print, printJSON, printTable } from '../common/output.js'

interface ScheduleOptions extends PeerCommandOptions {
  readonly run?: string
  readonly pause?: string
  readonly resume?: string
  readonly remove?: string
}

/** Adds the `schedules` command, which lists and manages the schedules in a peer's queue. */
export function schedules(program: Command): void {
  peerCommand(program, 'schedules')
    .description('list job schedules with their next run time and last outcome')
    .option('--run <name>', "enqueue a schedule's job now and print its token")
    .option('--pause <name>', 'pause a schedule')
    .option('--resume <name>', 'resume a paused schedule')
    .option('--remove <name>', 'remove a schedule')
    .option('--json', 'output as JSON')
    .addHelpText(
      'after',
      formatExamples('schedules :1111', 'schedules :1111 --run report', 'schedules :1111 --pause report'),
    )
    .addHelpText('after', '\nIf a schedule has an ID, pass the ID instead of the name.')
    .action(async (address: PeerAddress, options: ScheduleOptions) => {
      const client = createClient(address, options)
      const { run, pause, resume, remove, json } = options
      const change = (method: 'POST' | 'DELETE', kind: string, name: string): Promise<unknown> =>
        client.request(`/${kind}/${encodeURIComponent(name)}`, { method })
      if (run !== undefined) {
        const { token } = (await change('POST', 'schedules', run)) as { token: string }
        return json ? printJSON({ token }) : print(token)
      }
      if (pause !== undefined) return void (await change('POST', 'pauses', pause))
      if (resume !== undefined) return void (await change('DELETE', 'pauses', resume))
      if (remove !== undefined) return void (await change('DELETE', 'schedules', remove))
      const found = (await client.request('/schedules')) as readonly ScheduleRow[]
      if (json) return printJSON(found)
      const head = ['JOB', 'WHEN', 'NEXT', 'LAST', 'OUTCOME']
      if (found.every(({ name, id }) => id === name)) return printTable(head, found.map(toTableRow))
      printTable(
        ['ID', ...head],
        found.map((row) => [row.id, ...toTableRow(row)]),
      )
    })
}

function toTableRow({ name, when, timeZone, isPaused, nextAt, lastAt, lastOutcome, lastError }: ScheduleRow): string[] {
  const times = typeof when === 'number' ? `every ${when} ms` : [when, timeZone].filter(Boolean).join(' ')
  const outcome = lastError === undefined ? lastOutcome : `${lastError.code}: ${lastError.reason ?? lastError.message}`
  return [name, times, isPaused ? 'paused' : formatTime(nextAt), formatTime(lastAt), outcome ?? '-']
}

function formatTime(ms: number | undefined): string {
  return ms === undefined ? '-' : new Date(ms).toISOString().replace('.000Z', 'Z')
}
