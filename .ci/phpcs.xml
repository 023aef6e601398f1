<?xml version="1.0"?>
<ruleset name="Muster">
    <rule ref="PSR12">
        <!-- A router is a script. -->
        <exclude name="PSR1.Files.SideEffects"/>
    </rule>
    <rule ref="Generic.PHP.Syntax"/>
    <rule ref="Generic.Files.LineLength">
        <properties>
            <property name="lineLimit" value="140"/>
        </properties>
    </rule>
</ruleset>
