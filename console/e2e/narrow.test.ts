// Every screen on a phone, in the light theme.

import { testEveryScreen } from "./screens";

testEveryScreen({ viewport: { width: 380, height: 740 }, colorScheme: "light" });
