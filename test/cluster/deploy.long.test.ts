import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { deploy } from './fixtures/deploy.js'

t.setTimeout(fileTimeoutMs)
t.test('three web processes are replaced under load without losses or warnings', (t) => deploy(t, 3, 2_000))
