import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { deploy } from './fixtures/deploy.js'

t.setTimeout(fileTimeoutMs)
t.test("three web processes go through 30 replacements using the guide's timings", (t) => deploy(t, 30, 5_000))
