import t from 'tap'
import { fileMs } from '../../fixtures/limits.js'
import { kindsOfGate, testTable } from '../fixtures/stop-table.js'

t.setTimeout(fileMs)

for (const name of kindsOfGate) testTable(name)
