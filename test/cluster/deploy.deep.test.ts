import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { deploy } from './fixtures/deploy.js'

t.setTimeout(fileTimeoutMs)
t.test("three web processes survive 30 replacements under load, using the guide's shutdown timings", (t) =>
  deploy(t, 30, 5_000),
)
