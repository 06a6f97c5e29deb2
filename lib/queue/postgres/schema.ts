/** The schema of a queue on PostgreSQL, as SQL. This file does not load `pg`. */
import { formatOf } from '../../common/disk/stored.js'
import { addingFunctions } from './sql/adding.js'
import { holdingFunctions } from './sql/holding.js'
import { steeringFunctions } from './sql/steering.js'
import { stepFunctions } from './sql/step.js'
import { storageFunctions } from './sql/storage.js'
import { tables } from './sql/tables.js'
import { waitFunctions } from './sql/waits.js'
import { schemaOf } from './wire.js'

/**
 * The statements that create the schema of a queue. They belong in one transaction. The schema may exist already, but
 * must not have the tables.
 *
 * @param name a valid name of a queue; see `settingsOf`
 */
export function schemaSql(name: string): string {
  const schema = schemaOf(name)
  const { format, release } = formatOf('database')
  const statements = [
    `-- The queue ${name} of telepathine, format ${format}. Run this in one transaction, as the owner.
-- Another role that uses the queue needs these rights:
--   grant usage on schema @ to <role>;
--   grant select, insert, update, delete on all tables in schema @ to <role>;
--   grant usage on all sequences in schema @ to <role>;
--   grant execute on all functions in schema @ to <role>;
do $$ begin if to_regnamespace('@') is null then create schema @; end if; end $$;
`,
    tables,
    ...waitFunctions,
    ...addingFunctions,
    ...holdingFunctions,
    ...stepFunctions,
    ...steeringFunctions,
    ...storageFunctions,
    `\ninsert into @.format values (${format}, '${release}');\n`,
  ]
  return statements.join('').replaceAll('@', schema)
}
