import type { Command } from 'commander'
import { formatExamples } from '../common/peer-command.js'
import { print } from '../common/output.js'

/**
 * Adds the `sql` command, which prints the SQL to create or upgrade a PostgreSQL queue. It doesn't connect to a
 * database.
 */
export function sql(program: Command): void {
  program
    .command('sql')
    .description('print the SQL to create or upgrade a PostgreSQL queue, for use in your own migrations')
    .argument('[name]', 'queue name', 'telepathine')
    .addHelpText('after', formatExamples('sql app > create-queue.sql'))
    .action(async (name: string) => {
      const [{ parseQueueOptions }, { schemaSql }] = await Promise.all([
        import('../../queue/queue.js'),
        import('../../queue/postgres/schema.js'),
      ])
      print(schemaSql(parseQueueOptions({ name }).name).trimEnd())
    })
}
