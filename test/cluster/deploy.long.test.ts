import t from 'tap'
import { deploy } from './fixtures/deploy.js'

t.setTimeout(180_000)
t.test('three web processes are replaced under load, and nothing is lost or reported', (t) => deploy(t, 3, 2_000))
