import t from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { kinds } from '../fixtures/stop-pairs.js'
import { kindsOfGate, testTable } from '../fixtures/stop-table.js'

t.setTimeout(fileTimeoutMs)

for (const name of Object.keys(kinds)) if (!kindsOfGate.includes(name)) testTable(name)
