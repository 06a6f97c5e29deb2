import t from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { kindsOfGate, testTable } from '../fixtures/stop-table.js'

t.setTimeout(fileTimeoutMs)

for (const name of kindsOfGate) testTable(name)
