import { existsSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import type { Command } from 'commander'
import { redactedError } from '../../common/arguments.js'
import { checkPath } from '../../common/disk/paths.js'
import { anyQueueName } from '../../queue/file-url.js'
import { formatExamples } from '../common/peer-command.js'

/** Adds the `backup` command, which copies an embedded queue, even while it is in use. */
export function backup(program: Command): void {
  program
    .command('backup')
    .description('back up an embedded queue, even while it is in use')
    .argument('<queue>', 'queue directory')
    .argument('<copy>', 'destination directory (must be new or empty)')
    .addHelpText('after', formatExamples('backup ./queue ./queue-backup'))
    .action(async (from: string, to: string) => {
      checkPath('copy', to)
      const dir = resolve(from)
      if (!existsSync(join(dir, 'data.mdb'))) {
        const given = from.includes('://') ? `${from}; back up a server with its own tools, such as pg_dump` : dir
        throw redactedError('ERR_OPTION', `queue must be a queue directory, got ${given}`)
      }
      const { openPersistentQueue, parseQueueOptions } = await import('../../queue/queue.js')
      const settings = { ...parseQueueOptions({}), name: anyQueueName }
      const queue = await openPersistentQueue(`${pathToFileURL(dir).href}/`, settings)
      try {
        await queue.backup(to)
      } finally {
        await queue.close()
      }
    })
}
